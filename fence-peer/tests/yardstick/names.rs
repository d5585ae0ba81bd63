//! Names with dots, spaces and capitals, names that differ, and the shapes of Pacemaker's releases.

use crate::case::{After, CLEAN_DOWN, Case, Cluster, clone, constraint, primitive, r0};

const BOTH: &[(u8, &str)] = &[(0, "alice"), (2, "charlie")];

fn is(role: &str, admitted: &[(u8, &str)]) -> After {
    After::Is(r0(role, admitted))
}

pub fn cases() -> Vec<Case> {
    [names(), releases()].concat()
}

pub fn master() -> String {
    let primitive = primitive("p_r0", "r0");
    format!("<master id=\"ms_drbd_r0\">{primitive}</master>")
}

/// Names with dots and spaces, and names that differ.
fn names() -> Vec<Case> {
    let dotted = ["alice", "bob", "charlie"]
        .iter()
        .fold(Cluster::new(), |cluster, name| cluster.renamed(name, &format!("{name}.example.org")));
    let env = |case: Case, suffix: &str| {
        case.set("DRBD_NODE_ID_0", &format!("alice{suffix}"))
            .set("DRBD_NODE_ID_1", &format!("bob{suffix}"))
            .set("DRBD_NODE_ID_2", &format!("charlie{suffix}"))
    };
    let full = &["alice.example.org", "bob.example.org", "charlie.example.org"];
    let in_full = is("Master", &[(0, full[0]), (2, full[2])]);
    let dot_cluster = Cluster::new().resources(&clone("ms.r.0", "r.0"));
    let lookalike = Cluster::new().resources(&(clone("ms_rx0", "rx0") + &clone("ms_r.0", "r.0")));
    let alike = Cluster::new()
        .renamed("bob", "aliceXexample.org")
        .renamed("alice", "alice.example.org")
        .constraints(&r0("Master", &[(0, "aliceXexample.org"), (2, "charlie")]));
    let spaced = Cluster::new().renamed("bob", "bob the second");
    vec![
        env(Case::fence("host names with dots", &dotted), ".example.org")
            .answering(full)
            .gives(4, in_full.clone()),
        env(
            Case::fence(
                "host names with dots, narrowed",
                &dotted_with(&r0("Master", &[(0, full[0]), (1, full[1]), (2, full[2])])),
            ),
            ".example.org",
        )
        .answering(full)
        .gives(4, in_full.clone()),
        Case::fence("the cluster has full names, DRBD short ones", &dotted).answering(full).gives(4, in_full),
        env(Case::fence("DRBD has full names, the cluster short ones", &Cluster::new()), ".example.org"),
        Case::fence("weakness 8: a dot in a name is no wildcard", &alike)
            .set("DRBD_NODE_ID_0", "alice.example.org")
            .set("DRBD_NODE_ID_1", "aliceXexample.org")
            .answering(&["alice.example.org", "aliceXexample.org", "charlie"])
            .gives(1, After::Same),
        Case::fence("a resource with a dot", &dot_cluster)
            .set("DRBD_RESOURCE", "r.0")
            .gives(4, After::Is(constraint("r.0", "ms.r.0", "Master", BOTH))),
        Case::fence("weakness 8: a resource with a dot is not its lookalike", &lookalike)
            .set("DRBD_RESOURCE", "r.0")
            .gives(4, After::Is(constraint("r.0", "ms_r.0", "Master", BOTH))),
        Case::fence("a node with spaces in its name", &spaced)
            .set("DRBD_NODE_ID_1", "bob the second")
            .answering(&["alice", "'bob the second'", "charlie"]),
        Case::fence(
            "a node with spaces in its name stays admitted",
            &Cluster::new().renamed("charlie", "charlie the third"),
        )
        .set("DRBD_NODE_ID_2", "charlie the third")
        .gives(4, is("Master", &[(0, "alice"), (2, "charlie the third")])),
        Case::fence("an attribute with spaces in its value", &sites("site one", "site two", "site three"))
            .args(&["-a", "site"])
            .gives(4, After::Is(of_sites("site one", "site three"))),
        Case::fence(
            "the cluster's own name is asked for where the host's is not known",
            &Cluster::new().renamed("alice", "node1"),
        )
        .own("node1")
        .answering(&["node1", "bob", "charlie"])
        .gives(4, is("Master", &[(0, "node1"), (2, "charlie")])),
        Case::fence("names in capitals", &Cluster::new())
            .set("DRBD_NODE_ID_1", "BOB")
            .answering(&["alice", "bob", "charlie"]),
        Case::fence(
            "a resource name that the schema refuses in an id",
            &Cluster::new().resources(&clone("ms_drbd_r0", "r@0")),
        )
        .set("DRBD_RESOURCE", "r@0")
        .gives(4, After::Is(r0("Master", BOTH).replace("handler-r0-", "handler-r_0-"))),
    ]
}

fn dotted_with(constraints: &str) -> Cluster {
    let cluster = Cluster::new().constraints(constraints);
    ["alice", "bob", "charlie"]
        .iter()
        .fold(cluster, |c, name| c.renamed(name, &format!("{name}.example.org")))
}

impl Case {
    fn own(mut self, name: &'static str) -> Self {
        self.own_name = Some(name);
        self
    }
}

pub fn sites(a: &'static str, b: &'static str, c: &'static str) -> Cluster {
    Cluster::new().attribute("alice", "site", a).attribute("bob", "site", b).attribute("charlie", "site", c)
}

pub fn of_sites(a: &str, c: &str) -> String {
    r0("Master", &[(0, a), (2, c)]).replace("#uname", "site")
}

/// The shapes of every release whose schema the installed tools take.
fn releases() -> Vec<Case> {
    let stamp = r#"in_ccm="1732100000" crmd="1732100000" join="member" expected="member""#;
    let down = r#"in_ccm="0" crmd="0" join="down" expected="down""#;
    let gone = r#"in_ccm="0" crmd="0" join="down" expected="member""#;
    let stamped = |state: &str| {
        // The installed tools refuse a feature set that is newer than their own. The test is about the shape.
        let cluster =
            Cluster::new().release("3.16.1", "pacemaker-3.9").state("alice", stamp).state("charlie", stamp);
        cluster.state("bob", state)
    };
    let old = |fs, schema| Cluster::new().release(fs, schema).resources(&master());
    vec![
        Case::fence("Pacemaker 1.1.15", &old("3.0.10", "pacemaker-2.4")),
        Case::fence("Pacemaker 1.1.15, peer down", &old("3.0.10", "pacemaker-2.4").state("bob", CLEAN_DOWN))
            .answering(&["alice"])
            .gives(7, is("Master", BOTH)),
        Case::fence("Pacemaker 1.1.24", &old("3.0.14", "pacemaker-2.10")),
        Case::fence("Pacemaker 2.0.5", &Cluster::new().release("3.6.2", "pacemaker-3.4")),
        Case::fence("Pacemaker 2.1.0", &Cluster::new().release("3.9.0", "pacemaker-3.7")),
        Case::fence("weakness 9: presence as a time, online", &stamped(stamp)),
        Case::fence("weakness 9: presence as a time, down", &stamped(down))
            .answering(&["alice"])
            .gives(7, is("Master", BOTH)),
        Case::fence("weakness 9: presence as a time, will be fenced", &stamped(gone))
            .answering(&["alice"])
            .gives(5, is("Master", BOTH))
            .waits(1900),
        Case::fence("weakness 7: Promoted where the schema has it", &Cluster::new())
            .args(&["--role", "Promoted"])
            .gives(4, is("Promoted", BOTH)),
        Case::fence(
            "weakness 7: Promoted where the schema does not have it",
            &Cluster::new().release("3.6.2", "pacemaker-3.4"),
        )
        .args(&["-l", "Promoted"]),
    ]
}
