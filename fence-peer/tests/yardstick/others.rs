//! Unfencing, DRBD 8.4, options, resources in unusual places, and everything that goes wrong.

use crate::case::{
    After, CLEAN_DOWN, Case, Cibadmin, Cluster, ONLINE, WILL_BE_FENCED, clone, constraint, eight, primitive,
    r0,
};
use crate::names::{of_sites, sites};

const ALICE: &[(u8, &str)] = &[(0, "alice")];
const BOB: &[(u8, &str)] = &[(1, "bob")];
const ALICE_BOB: &[(u8, &str)] = &[(0, "alice"), (1, "bob")];
const ALICE_CHARLIE: &[(u8, &str)] = &[(0, "alice"), (2, "charlie")];

pub fn cases() -> Vec<Case> {
    [unfencing(), eights(), options(), resources(), broken(), old_names()].concat()
}

/// §4: unfencing.
fn unfencing() -> Vec<Case> {
    let with = |admitted: &[(u8, &str)]| Cluster::new().constraints(&r0("Master", admitted));
    let half = |name: &str, cluster: &Cluster| {
        Case::unfence(name, cluster).set("UP_TO_DATE_NODES", "0x3").peer(2, "Connecting", "DUnknown")
    };
    let other = r#"<rsc_location id="elsewhere" rsc="ms_drbd_r0" node="bob" score="50"/>"#;
    let is = |admitted: &[(u8, &str)]| After::Is(r0("Master", admitted));
    vec![
        Case::unfence("all UpToDate: removed", &with(ALICE)),
        Case::unfence("all UpToDate, quiet", &with(ALICE)).args(&["--quiet"]),
        Case::unfence("no constraint", &Cluster::new()).gives(0, After::Same),
        Case::unfence("no constraint, but a mask that excludes", &Cluster::new())
            .set("UP_TO_DATE_NODES", "0x3")
            .gives(0, After::Same),
        half("bob is back, charlie is not: bob is admitted", &with(ALICE)).gives(0, is(ALICE_BOB)),
        half("bob is admitted already", &with(ALICE_BOB)).gives(0, After::Same),
        half(
            "bob is admitted already, spelled Promoted",
            &Cluster::new().constraints(&r0("Promoted", ALICE_BOB)),
        )
        .gives(0, After::Same),
        Case::unfence("weakness 2: no mask, all UpToDate", &with(ALICE))
            .unset("UP_TO_DATE_NODES")
            .unset("DRBD_PEER_NODE_ID"),
        half("weakness 2: no mask, bob is back", &with(ALICE))
            .unset("UP_TO_DATE_NODES")
            .unset("DRBD_PEER_NODE_ID")
            .gives(0, is(ALICE_BOB)),
        half("weakness 2: no mask, nobody is back", &with(ALICE))
            .unset("UP_TO_DATE_NODES")
            .peer(1, "Connecting", "DUnknown")
            .gives(0, After::Same),
        half("the mask says more than the engine", &with(ALICE))
            .peer(1, "Connected", "Inconsistent")
            .gives(0, After::Same),
        half("the mask says more than the engine, connection lost", &with(ALICE))
            .peer(1, "Connecting", "Outdated")
            .gives(0, After::Same),
        Case::unfence("a full mask, but charlie is gone meanwhile", &with(ALICE))
            .peer(2, "Connecting", "DUnknown")
            .gives(0, is(ALICE_BOB)),
        Case::unfence("my own disk is not UpToDate", &with(ALICE_CHARLIE))
            .disk("Inconsistent")
            .set("UP_TO_DATE_NODES", "0x6")
            .gives(0, After::Same),
        Case::unfence("one of my volumes is Diskless", &with(ALICE_CHARLIE))
            .volumes(&["UpToDate", "Diskless"])
            .gives(0, After::Same),
        half("charlie, who is gone, was admitted: nobody would be banned", &with(ALICE_CHARLIE)),
        Case::unfence("one of two volumes is not UpToDate", &with(ALICE))
            .peer(1, "Connected", "Inconsistent")
            .gives(0, is(ALICE_CHARLIE)),
        Case::unfence("owner match, mine", &with(ALICE)).args(&["--unfence-only-if-owner-match"]),
        Case::unfence("owner match, not mine", &with(BOB))
            .args(&["--unfence-only-if-owner-match"])
            .gives(0, After::Same),
        Case::unfence("owner match, mine among others", &with(ALICE_CHARLIE))
            .args(&["--unfence-only-if-owner-match"]),
        Case::unfence("not mine, but nobody asked for a match", &with(BOB)),
        Case::unfence("as the agent calls it", &with(ALICE))
            .unset("UP_TO_DATE_NODES")
            .unset("DRBD_PEER_NODE_ID")
            .set(
                "OCF_RESKEY_unfence_extra_args",
                "--quiet --flock-required --flock-timeout 0 --unfence-only-if-owner-match",
            ),
        Case::unfence(
            "another constraint stays",
            &Cluster::new().constraints(&(r0("Master", ALICE) + other)),
        ),
        Case::unfence(
            "with a comment in the constraint",
            &Cluster::new().constraints(&r0("Master", ALICE).replace("<rule", "<!-- x --><rule")),
        ),
        Case::unfence("spelled Promoted", &Cluster::new().constraints(&r0("Promoted", ALICE))),
        Case::unfence("unfence: no quorum in the CIB", &{
            let mut cluster = with(ALICE);
            cluster.quorum = "0";
            cluster
        })
        .gives(0, After::Same),
        half("unfence: nobody is admitted without quorum", &{
            let mut cluster = with(ALICE);
            cluster.quorum = "0";
            cluster
        })
        .gives(0, After::Same),
        Case::unfence("the resource is not configured", &with(ALICE)).gone().gives(0, After::Same),
        Case::unfence("a malformed mask", &with(ALICE)).set("UP_TO_DATE_NODES", "what"),
        Case::unfence("the CIB moves on", &with(ALICE)).cibadmin(Cibadmin::Conflict),
        Case::unfence("a diskless client does not count", &with(ALICE)).peer(2, "Connected", "Diskless"),
        Case::unfence("unfence by site", &sites("A", "B", "C").constraints(&of_sites("A", "C")))
            .args(&["-a", "site"]),
        half(
            "by site: bob is admitted by his",
            &sites("A", "B", "C").constraints(&r0("Master", &[(0, "A")]).replace("#uname", "site")),
        )
        .args(&["--fencing-attribute=site"])
        .gives(0, After::Is(r0("Master", &[(0, "A"), (1, "B")]).replace("#uname", "site"))),
    ]
}

impl Case {
    fn gone(mut self) -> Self {
        self.disks.clear();
        self
    }
}

/// §5: DRBD 8.4.
fn eights() -> Vec<Case> {
    let two = Cluster::two_nodes;
    let with = |name: &str| two().constraints(&eight(name));
    let down = two().state("bob", CLEAN_DOWN);
    let gone = two().state("bob", WILL_BE_FENCED);
    let same = |code, case: Case| case.gives(code, After::Same);
    vec![
        Case::fence_eight("8.4: a reachable peer", &two()),
        Case::fence_eight("8.4: a reachable peer, only Consistent", &two())
            .proc("WFConnection ro:Secondary/Unknown ds:Consistent/DUnknown"),
        Case::fence_eight("8.4: a peer that is down", &down)
            .answering(&["alice"])
            .gives(7, After::Is(eight("alice"))),
        same(
            5,
            Case::fence_eight("8.4: a peer that is down, only Consistent", &down)
                .answering(&["alice"])
                .proc("WFConnection ro:Secondary/Unknown ds:Consistent/DUnknown"),
        ),
        Case::fence_eight("8.4: a peer that will be fenced", &gone)
            .answering(&["alice"])
            .gives(5, After::Is(eight("alice")))
            .waits(1900),
        same(
            5,
            Case::fence_eight("8.4: Outdated data", &two())
                .proc("WFConnection ro:Secondary/Unknown ds:Outdated/DUnknown"),
        ),
        same(
            1,
            Case::fence_eight("8.4: the peer is UpToDate again", &two())
                .proc("Connected ro:Primary/Secondary ds:UpToDate/UpToDate"),
        ),
        same(4, Case::fence_eight("8.4: the same constraint is there", &with("alice"))),
        same(
            4,
            Case::fence_eight(
                "8.4: the same constraint spelled Promoted",
                &two().constraints(&eight("alice").replace("Master", "Promoted")),
            ),
        ),
        same(1, Case::fence_eight("8.4: the loser of a shoot-out", &with("bob"))),
        same(1, Case::fence_eight("8.4: not configured", &two()).set("DRBD_MINOR", "7")),
        Case::fence_eight("8.4: peer by DRBD_PEERS", &two()).unset("DRBD_PEER"),
        Case::fence_eight("8.4: no peer named, one other node", &two())
            .unset("DRBD_PEER")
            .unset("DRBD_PEERS"),
        Case::fence_eight("8.4: no peer named, two other nodes", &Cluster::new())
            .unset("DRBD_PEER")
            .unset("DRBD_PEERS")
            .gives(5, After::Is(eight("alice")))
            .waits(1900),
        Case::unfence_eight("8.4: unfence, all UpToDate", &with("alice")),
        same(0, Case::unfence_eight("8.4: unfence, no constraint", &two())),
        same(
            1,
            Case::unfence_eight("8.4: unfence, my disk is not UpToDate", &with("alice"))
                .proc("SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate"),
        ),
        same(
            1,
            Case::unfence_eight("8.4: unfence, the peer's disk is not UpToDate", &with("alice"))
                .proc("SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent"),
        ),
        same(
            1,
            Case::unfence_eight("8.4: unfence, the peer is gone", &with("alice"))
                .proc("WFConnection ro:Primary/Unknown ds:UpToDate/Outdated"),
        ),
        same(
            0,
            Case::unfence_eight("8.4: unfence, owner does not match", &with("bob"))
                .args(&["--unfence-only-if-owner-match"]),
        ),
        same(
            1,
            Case::unfence_eight("8.4: unfence, no quorum", &{
                let mut cluster = with("alice");
                cluster.quorum = "0";
                cluster
            }),
        ),
        Case::unfence_eight("8.4: unfence, owner matches", &with("alice"))
            .args(&["--unfence-only-if-owner-match"]),
    ]
}

/// §2: options.
fn options() -> Vec<Case> {
    let guest = |text: &str| Cluster::new().resources(&(clone("ms_drbd_r0", "r0") + text));
    let myvm = r#"<primitive id="myvm" class="ocf" provider="heartbeat" type="Xen"/>"#;
    let pre = |text: String| text.replace("drbd-fence-by-handler", "pre");
    vec![
        Case::fence("the resource by option", &Cluster::new())
            .unset("DRBD_RESOURCE")
            .args(&["--resource=r0"]),
        Case::fence("the resource by the short option", &Cluster::new())
            .unset("DRBD_RESOURCE")
            .args(&["-r", "r0"]),
        Case::fence("no resource", &Cluster::new()).unset("DRBD_RESOURCE").gives(1, After::Same),
        Case::fence("an id by option", &Cluster::new()).args(&["-i", "ms_drbd_r0"]),
        Case::fence("a guest by id and role", &guest(myvm))
            .args(&["-i", "myvm", "-l", "Started", "-p", "pre"])
            .gives(4, After::Is(pre(constraint("r0", "myvm", "Started", ALICE_CHARLIE)))),
        Case::fence("an id that is not there", &Cluster::new())
            .args(&["--master-id", "nothing"])
            .gives(1, After::Same),
        Case::fence("a prefix", &Cluster::new())
            .args(&["--id-prefix", "pre"])
            .gives(4, After::Is(pre(r0("Master", ALICE_CHARLIE)))),
        Case::fence("a prefix that ends with the resource", &Cluster::new())
            .args(&["-p", "pre-r0"])
            .gives(4, After::Is(pre(r0("Master", ALICE_CHARLIE)))),
        Case::fence("by site", &sites("A", "B", "C"))
            .args(&["-a", "site"])
            .gives(4, After::Is(of_sites("A", "C"))),
        Case::fence(
            "by site, one node has none",
            &Cluster::new().attribute("alice", "site", "A").attribute("bob", "site", "B"),
        )
        .args(&["--fencing-attribute", "site"])
        .gives(
            4,
            After::Is(r0("Master", ALICE_CHARLIE).replacen("#uname", "site", 1).replacen("alice", "A", 1)),
        ),
        Case::fence("unknown options are ignored", &Cluster::new()).args(&["--frobnicate", "--what=ever"]),
        Case::fence("a timeout that is no number is ignored", &Cluster::new()).args(&["--timeout=soon"]),
        Case::fence("quiet", &Cluster::new()).args(&["--quiet"]),
        Case::fence("a log facility", &Cluster::new()).args(&["--logfacility", "daemon"]),
        Case::fence("extra arguments of the agent", &Cluster::new())
            .set("OCF_RESKEY_unfence_extra_args", "--id-prefix pre")
            .gives(4, After::Is(pre(r0("Master", ALICE_CHARLIE)))),
        Case::fence("both forms of an option", &Cluster::new()).only_args(&[
            "--timeout=2",
            "--dc-timeout",
            "2",
        ]),
    ]
}

/// Places where the DRBD primitive may be.
fn resources() -> Vec<Case> {
    let of = |text: &str| Cluster::new().resources(text);
    let template =
        primitive("t_r0", "r0").replace("<primitive", "<template").replace("</primitive", "</template");
    let by_template =
        format!(r#"{template}<clone id="ms_drbd_r0"><primitive id="p" template="t_r0"/></clone>"#);
    let by_ref = format!(
        r#"{}<clone id="ms_drbd_r0"><primitive id="p" class="ocf" provider="linbit" type="drbd"><instance_attributes id-ref="q-ia"/></primitive></clone>"#,
        primitive("q", "r0")
    );
    let p = primitive("p", "r0");
    let commented = format!(
        r#"<!-- <clone id="old"><primitive id="x"><nvpair name="drbd_resource" value="r0"/></primitive></clone> -->{}"#,
        clone("ms_drbd_r0", "r0")
    );
    let reversed = p.replace(r#"name="drbd_resource" value="r0""#, r#"value="r0" name="drbd_resource""#);
    let conf = |id: &str, file: &str| {
        clone(id, "r0").replace(
            "</instance_attributes>",
            &format!(r#"<nvpair id="{id}-c" name="drbdconf" value="{file}"/></instance_attributes>"#),
        )
    };
    let two_files = conf("ms_drbd_r0", "/etc/drbd.conf") + &conf("ms_other", "/etc/other.conf");
    vec![
        Case::fence("weakness 6: through a template", &of(&by_template)),
        Case::fence("weakness 6: through a referenced set", &of(&by_ref)),
        Case::fence(
            "in a group",
            &of(&format!(r#"<clone id="ms_drbd_r0"><group id="g">{p}</group></clone>"#)),
        ),
        Case::fence("in a master", &of(&format!(r#"<master id="ms_drbd_r0">{p}</master>"#))),
        Case::fence(
            "attributes in the other order",
            &of(&format!(r#"<clone id="ms_drbd_r0">{reversed}</clone>"#)),
        ),
        Case::fence("a comment in the CIB", &of(&commented)),
        Case::fence(
            "a comment between the attributes",
            &of(&clone("ms_drbd_r0", "r0").replace("<nvpair", "<!-- r1 --><nvpair")),
        ),
        Case::fence(
            "weakness 6: two clones with one resource",
            &of(&(clone("ms_drbd_r0", "r0") + &clone("ms_two", "r0"))),
        )
        .gives(1, After::Same),
        Case::fence(
            "two clones with one resource, one by id",
            &of(&(clone("ms_drbd_r0", "r0") + &clone("ms_two", "r0"))),
        )
        .args(&["-i", "ms_drbd_r0"]),
        Case::fence("weakness 6: equal names in two configuration files", &of(&two_files)),
        Case::fence("no clone", &of(&p)).gives(1, After::Same),
        Case::fence("no such resource", &of(&clone("ms_drbd_r1", "r1"))).gives(1, After::Same),
        Case::fence("no resources at all", &of("")).gives(1, After::Same),
        Case::unfence("unfence: no such resource", &of(&clone("ms_drbd_r1", "r1"))).gives(1, After::Same),
        Case::fence(
            "several resources",
            &of(&(clone("ms_drbd_r1", "r1") + &clone("ms_drbd_r0", "r0") + &clone("ms_drbd_r2", "r2"))),
        ),
    ]
}

/// Tools and inputs that fail.
fn broken() -> Vec<Case> {
    let fails = |name: &str, how| Case::fence(name, &Cluster::new()).cibadmin(how).gives(1, After::Same);
    let huge = "h".repeat(100_000);
    let mut hanging = Case::fence("the engine's tool hangs", &Cluster::new());
    hanging.engine_hangs = true;
    let banned = Cluster::new().constraints(&r0("Master", BOB)).state("bob", ONLINE);
    vec![
        // Four reads fit into its --dc-timeout, and eight into the default.
        fails("weakness 12: cibadmin hangs", Cibadmin::Hangs).reads_at_most(6),
        fails("cibadmin prints garbage", Cibadmin::Garbage),
        fails("cibadmin prints half a CIB", Cibadmin::Cut),
        fails("cibadmin prints nothing", Cibadmin::Silent),
        fails("no cluster runs", Cibadmin::NoCluster),
        fails("writing is refused", Cibadmin::RefusesWrites),
        fails("weakness 1: the cluster has no controller", Cibadmin::DcLost).waits(1900).reads_at_most(20),
        Case::fence("the CIB moves on meanwhile", &Cluster::new()).cibadmin(Cibadmin::Conflict),
        Case::fence(
            "the CIB moves on while narrowing",
            &Cluster::new().constraints(&r0("Master", &[(0, "alice"), (1, "bob"), (2, "charlie")])),
        )
        .cibadmin(Cibadmin::Conflict),
        hanging.gives(1, After::Same).reads_at_most(9),
        Case::fence("a huge environment", &Cluster::new()).set("DRBD_LL_DISK", &huge),
        Case::fence("a huge node name", &Cluster::new()).set("DRBD_NODE_ID_9", &huge),
        Case::fence("an empty environment", &Cluster::new()).bare().gives(1, After::Same),
        Case::unfence("unfence: cibadmin hangs", &Cluster::new())
            .cibadmin(Cibadmin::Hangs)
            .gives(1, After::Same)
            .reads_at_most(6),
        Case::unfence("unfence: writing is refused", &Cluster::new().constraints(&r0("Master", ALICE)))
            .cibadmin(Cibadmin::RefusesWrites)
            .gives(0, After::Same),
        Case::fence("rejected, only Consistent", &banned).disk("Consistent").gives(1, After::Same),
    ]
}

impl Case {
    fn bare(mut self) -> Self {
        self.env.clear();
        self
    }
}

/// Weakness 16: the handler of one generation is called by the other.
fn old_names() -> Vec<Case> {
    let with = Cluster::new().constraints(&r0("Master", ALICE));
    vec![
        Case::fence("weakness 16: DRBD 9 calls the old name", &Cluster::new()).program("crm-fence-peer.sh"),
        Case::fence(
            "weakness 16: DRBD 9 calls the old name, peer down",
            &Cluster::new().state("bob", CLEAN_DOWN),
        )
        .program("crm-fence-peer.sh")
        .answering(&["alice"])
        .gives(7, After::Is(r0("Master", ALICE_CHARLIE))),
        Case::unfence("weakness 16: DRBD 9 calls the old unfence name", &with).program("crm-unfence-peer.sh"),
        Case::unfence("weakness 16: DRBD 9 calls the old unfence name, charlie is away", &with)
            .program("crm-unfence-peer.sh")
            .set("UP_TO_DATE_NODES", "0x3")
            .peer(2, "Connecting", "DUnknown")
            .gives(0, After::Is(r0("Master", ALICE_BOB))),
        Case::fence_eight("weakness 5: 8.4 calls the new name", &Cluster::two_nodes())
            .program("crm-fence-peer.9.sh"),
        Case::unfence_eight(
            "weakness 16: 8.4 calls the new unfence name",
            &Cluster::two_nodes().constraints(&eight("alice")),
        )
        .program("crm-unfence-peer.9.sh"),
    ]
}
