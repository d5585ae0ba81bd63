//! DRBD 9 fencing: `spec/fence-peer.md` §3.

use crate::case::{
    After, BANNED, CLEAN_DOWN, Case, Cluster, ONLINE, PENDING, WILL_BE_FENCED, clone, constraint, r0,
};
use crate::names::master;

const BOTH: &[(u8, &str)] = &[(0, "alice"), (2, "charlie")];
const OWN: &[(u8, &str)] = &[(0, "alice")];

fn is(role: &str, admitted: &[(u8, &str)]) -> After {
    After::Is(r0(role, admitted))
}

pub fn cases() -> Vec<Case> {
    [states(), placing(), existing(), masks(), quorum(), outsiders(), remote_nodes()].concat()
}

/// charlie is not a cluster node.
fn outsiders() -> Vec<Case> {
    let servers = Cluster::two_nodes;
    let tiebreaker = |name: &str, cluster: &Cluster, connection| {
        Case::fence(name, cluster).client(2, connection).set("UP_TO_DATE_NODES", "0x00000001").at_once()
    };
    let fenced = servers().state("bob", CLEAN_DOWN);
    let banned = servers().constraints(&r0("Master", OWN));
    vec![
        tiebreaker("tiebreaker: the other server was fenced", &fenced, "Connected")
            .gives(7, is("Master", OWN)),
        tiebreaker("tiebreaker: lost with the other server", &servers(), "Connecting")
            .gives(4, is("Master", OWN)),
        tiebreaker("tiebreaker: the mask still has the lost server", &servers(), "Connected")
            .set("UP_TO_DATE_NODES", "0x00000003")
            .gives(4, is("Master", OWN)),
        tiebreaker("tiebreaker: lost alone", &servers(), "Connecting")
            .peer(1, "Connected", "UpToDate")
            .set("DRBD_PEER_NODE_ID", "2")
            .set("UP_TO_DATE_NODES", "0x00000003")
            .gives(4, After::Same),
        Case::unfence("tiebreaker: unfencing while it is away", &banned)
            .client(2, "Connecting")
            .set("UP_TO_DATE_NODES", "0x00000003"),
        Case::fence("a lost replica outside the cluster is waited for", &servers())
            .peer(2, "Connecting", "DUnknown")
            .set("UP_TO_DATE_NODES", "0x00000001")
            .gives(5, is("Master", OWN))
            .waits(1900),
    ]
}

/// bob is a Pacemaker Remote node.
fn remote_nodes() -> Vec<Case> {
    let online = || Cluster::new().remote("bob", r#"in_ccm="true" node_fenced="0""#);
    let fenced = Cluster::new().remote("bob", r#"in_ccm="false" node_fenced="1766695621""#);
    let hosted = online().connection_host("dave", "bob");
    vec![
        Case::fence("remote: fenced", &fenced)
            .args(&["--require-confirmed-peer"])
            .gives(7, is("Master", BOTH))
            .at_once(),
        Case::fence("remote: online", &online()).answering(&[]).at_once(),
        Case::fence("remote: its connection host answers", &hosted).answering(&["dave"]).at_once(),
        Case::fence("remote: its connection host is silent", &hosted)
            .answering(&["alice", "charlie"])
            .gives(5, is("Master", BOTH))
            .waits(1900),
    ]
}

/// §3.4, and the matrix below table §3.3.
fn states() -> Vec<Case> {
    let with = |state: &str| Cluster::new().state("bob", state);
    let placed = || is("Master", BOTH);
    let none = &["alice", "charlie"];
    vec![
        Case::fence("a reachable peer", &Cluster::new()),
        Case::fence("a reachable peer, only Consistent", &Cluster::new()).disk("Consistent"),
        Case::fence("a clean peer that is down", &with(CLEAN_DOWN)).answering(none).gives(7, placed()),
        Case::fence("weakness 4: a clean peer that is down, only Consistent", &with(CLEAN_DOWN))
            .answering(none)
            .disk("Consistent")
            .gives(5, After::Same),
        Case::fence("a peer that will be fenced", &with(WILL_BE_FENCED))
            .answering(none)
            .gives(5, placed())
            .waits(1900),
        Case::fence("a peer that will be fenced, only Consistent", &with(WILL_BE_FENCED))
            .answering(none)
            .disk("Consistent")
            .gives(5, After::Same)
            .waits(1900),
        Case::fence("weakness 3: a peer that will be fenced, to be confirmed", &with(WILL_BE_FENCED))
            .answering(none)
            .args(&["--require-confirmed-peer"])
            .gives(1, placed())
            .waits(1900),
        Case::fence("a refusal that the engine cannot take for a fence", &with(CLEAN_DOWN))
            .answering(none)
            .disk("Consistent")
            .args(&["--require-confirmed-peer"])
            .gives(1, After::Same),
        Case::fence("a retry is no confirmation", &with(WILL_BE_FENCED).constraints(&r0("Master", BOTH)))
            .answering(none)
            .args(&["--require-confirmed-peer"])
            .gives(1, After::Same)
            .waits(1900),
        Case::fence("a retry after the peer is down", &with(CLEAN_DOWN).constraints(&r0("Master", BOTH)))
            .answering(none)
            .disk("Consistent")
            .args(&["--require-confirmed-peer"])
            .gives(4, After::Same),
        Case::fence(
            "no stonith and an offline peer",
            &with(WILL_BE_FENCED).property("stonith-enabled", "false"),
        )
        .answering(none)
        .gives(5, placed())
        .at_once(),
        Case::fence(
            "no fencing, by the name of Pacemaker 3.0.2",
            &with(WILL_BE_FENCED).property("stonith-enabled", "true").property("fencing-enabled", "false"),
        )
        .answering(none)
        .gives(5, placed())
        .at_once(),
        Case::fence(
            "no stonith and a clean peer that is down",
            &with(CLEAN_DOWN).property("stonith-enabled", "no"),
        )
        .answering(none)
        .gives(7, placed()),
        Case::fence(
            "no stonith, spelled with an underscore",
            &with(WILL_BE_FENCED)
                .property("stonith_enabled", "off")
                .release("3.0.10", "pacemaker-2.4")
                .resources(&master()),
        )
        .answering(none)
        .gives(5, placed())
        .at_once(),
        Case::fence("online in the CIB, but its controller does not answer", &Cluster::new())
            .answering(none)
            .gives(5, placed())
            .waits(1900),
        Case::fence("no state of the peer", &with("")).answering(none).gives(5, placed()).waits(1900),
        Case::fence(
            "no state of the peer and no startup fencing",
            &with("").property("startup-fencing", "false"),
        )
        .answering(none)
        .gives(5, placed())
        .at_once(),
        Case::fence("no state of the peer in CTS mode", &with("")).answering(none).args(&["--CTS-mode"]),
        Case::fence("a peer that is joining and answers", &with(&PENDING.replace("offline", "online"))),
        Case::fence("a peer that is pending without a controller", &with(PENDING))
            .answering(none)
            .gives(5, placed())
            .waits(1900),
        Case::fence("weakness 10: a peer that is banned from joining is not reachable", &with(BANNED))
            .gives(5, placed())
            .waits(1900),
        Case::fence("not a member any more, controller gone, expected down", &with(CLEAN_DOWN))
            .answering(&[])
            .gives(7, placed()),
        Case::fence("expected is missing", &with(r#"in_ccm="false" crmd="offline" join="down""#))
            .answering(none)
            .gives(5, placed())
            .at_once(),
        Case::fence(
            "nothing is said about membership",
            &with(r#"crmd="offline" join="down" expected="down""#),
        )
        .answering(none)
        .gives(5, placed())
        .waits(1900),
        Case::fence(
            "no stonith, known dead",
            &with(&format!(r#"ha="dead" {ONLINE}"#))
                .property("stonith-enabled", "false")
                .release("3.0.10", "pacemaker-2.4")
                .resources(&master()),
        )
        .answering(none)
        .gives(5, placed())
        .at_once(),
        {
            let mut case = Case::fence("a controller whose answer does not come", &Cluster::new());
            case.crmadmin_hangs = true;
            case.gives(5, placed()).waits(1900)
        },
        Case::fence("two peers, both reachable", &Cluster::new())
            .set("UP_TO_DATE_NODES", "0x1")
            .peer(2, "Connecting", "DUnknown")
            .gives(4, is("Master", OWN)),
        Case::fence("two peers, both down", &with(CLEAN_DOWN).state("charlie", CLEAN_DOWN))
            .set("UP_TO_DATE_NODES", "0x1")
            .peer(2, "Connecting", "DUnknown")
            .answering(&["alice"])
            .gives(7, is("Master", OWN)),
        Case::fence("two peers, one down and one reachable", &with(CLEAN_DOWN))
            .set("UP_TO_DATE_NODES", "0x1")
            .peer(2, "Connecting", "DUnknown")
            .answering(none)
            .gives(5, is("Master", OWN)),
        Case::fence("two peers, one down and one reachable, only Consistent", &with(CLEAN_DOWN))
            .set("UP_TO_DATE_NODES", "0x1")
            .peer(2, "Connecting", "DUnknown")
            .answering(none)
            .disk("Consistent")
            .gives(5, After::Same),
        Case::fence("two peers, one reachable and one unknown", &with(WILL_BE_FENCED))
            .set("UP_TO_DATE_NODES", "0x1")
            .peer(2, "Connecting", "DUnknown")
            .answering(none)
            .gives(5, is("Master", OWN))
            .waits(1900),
        Case::fence("a link that hiccups, but stays away", &Cluster::new())
            .args(&["--net-hickup", "1"])
            .waits(900),
        Case::fence("a hiccup, the other spelling", &Cluster::new()).args(&["--network-hickup=1"]).waits(900),
        Case::fence("no hiccup to wait for with a peer that is down", &with(CLEAN_DOWN))
            .args(&["--net-hickup", "3600"])
            .answering(none)
            .gives(7, placed())
            .at_once(),
    ]
}

/// Table §3.3 by the state of the data.
fn placing() -> Vec<Case> {
    let same = |code, case: Case| case.gives(code, After::Same);
    let mut cases = vec![
        same(
            1,
            Case::fence("row 1: all peers are UpToDate again", &Cluster::new()).peer(
                1,
                "Connected",
                "UpToDate",
            ),
        ),
        same(1, Case::fence("row 2: not configured", &Cluster::new())).disks_gone(),
        Case::fence("two volumes, both UpToDate", &Cluster::new()).volumes(&["UpToDate", "UpToDate"]),
        Case::fence("two volumes, one only Consistent", &Cluster::new()).volumes(&["UpToDate", "Consistent"]),
        same(
            5,
            Case::fence("two volumes, one Inconsistent here, good at charlie", &Cluster::new())
                .volumes(&["UpToDate", "Inconsistent"]),
        ),
        Case::fence("two volumes, one Diskless here, good at charlie", &Cluster::new())
            .volumes(&["Diskless", "UpToDate"]),
        same(
            5,
            Case::fence("two volumes, one Diskless here and Outdated at charlie", &Cluster::new())
                .volumes(&["Diskless", "UpToDate"])
                .peer(2, "Connected", "Outdated"),
        ),
        same(
            5,
            Case::fence("a peer down, one volume only Consistent", &Cluster::new().state("bob", CLEAN_DOWN))
                .answering(&["alice"])
                .volumes(&["UpToDate", "Consistent"]),
        ),
        Case::fence("a Secondary that is to be promoted", &Cluster::new()).role("Secondary"),
        same(
            5,
            Case::fence("the override needs a terminal", &Cluster::new().state("bob", CLEAN_DOWN))
                .disk("Consistent")
                .answering(&["alice"])
                .args(&["--unreachable-peer-is-outdated"]),
        ),
    ];
    // Without a disk this node works with charlie's, if charlie is connected and UpToDate.
    let down = Cluster::new().state("bob", CLEAN_DOWN);
    let of = |disk, name: &str, cluster: &Cluster| {
        Case::fence(&format!("own disk {disk}, {name}"), cluster).disk(disk).answering(&["alice", "bob"])
    };
    cases.extend([
        of("Diskless", "bob reachable, charlie good", &Cluster::new()),
        of("Diskless", "bob down, charlie good", &down).answering(&["alice"]).gives(7, is("Master", BOTH)),
    ]);
    // Nobody is banned in favour of a disk that is old, incomplete or on its way.
    for disk in ["Attaching", "Failed", "Negotiating", "Inconsistent", "Outdated"] {
        cases.extend([
            same(5, of(disk, "bob reachable, charlie good", &Cluster::new())),
            same(5, of(disk, "bob down, charlie good", &down).answering(&["alice"])),
        ]);
    }
    for disk in ["Diskless", "Attaching", "Failed", "Negotiating", "Inconsistent", "Outdated"] {
        cases.extend([
            same(
                5,
                of(disk, "bob reachable, charlie not good", &Cluster::new()).peer(2, "Connected", "Outdated"),
            ),
            same(5, of(disk, "both lost", &Cluster::new()).peer(2, "Connecting", "DUnknown")),
        ]);
    }
    for disk in ["Outdated", "Inconsistent", "Consistent", "DUnknown"] {
        cases.push(Case::fence(&format!("the peer's disk is {disk}"), &Cluster::new()).peer(
            1,
            "Connecting",
            disk,
        ));
    }
    cases
}

impl Case {
    fn disks_gone(mut self) -> Self {
        self.disks.clear();
        self
    }

    pub fn volumes(mut self, disks: &[&'static str]) -> Self {
        self.disks = disks.to_vec();
        self.set("DRBD_MINOR", "0 1").set("DRBD_VOLUME", "0 1")
    }
}

/// Table §3.2: constraints that are there already.
fn existing() -> Vec<Case> {
    let with = |text: &str| Cluster::new().constraints(text);
    let spaced = r0("Master", BOTH).replace("><", ">\n     <").replace(" id=", "  id=");
    let turned =
        spaced.replace(r##"attribute="#uname" operation="ne""##, r##"operation="ne" attribute="#uname""##);
    let swapped = r0("Master", &[(2, "charlie"), (0, "alice")]);
    let all = &[(0, "alice"), (1, "bob"), (2, "charlie")];
    let other = r#"<rsc_location id="elsewhere" rsc="ms_drbd_r0" node="bob" score="50"/>"#;
    let same = |name: &str, text: &str| Case::fence(name, &with(text)).gives(4, After::Same);
    vec![
        same("the same constraint is there", &r0("Master", BOTH)),
        same("the same constraint, other white space", &spaced),
        same("the same constraint, other order of attributes", &turned),
        same("the same constraint, other order of expressions", &swapped),
        same("weakness 3b: the same constraint spelled Promoted", &r0("Promoted", BOTH)),
        same("weakness 3b: a stricter constraint", &r0("Master", OWN)),
        same("weakness 3b: a stricter constraint spelled Promoted", &r0("Promoted", OWN)),
        same("a constraint against any role", &r0("Started", BOTH)),
        same(
            "the same constraint with a comment",
            &r0("Master", BOTH).replace("<rule", "<!-- by the handler --><rule"),
        ),
        same(
            "the same constraint with an explicit and",
            &r0("Master", BOTH).replace("<rule ", "<rule boolean-op=\"and\" "),
        ),
        Case::fence("charlie is lost too: the constraint is narrowed", &with(&r0("Master", BOTH)))
            .set("UP_TO_DATE_NODES", "0x1")
            .set("DRBD_PEER_NODE_ID", "2")
            .peer(2, "Connecting", "DUnknown")
            .gives(4, is("Master", OWN)),
        Case::fence("everybody is admitted: bob goes", &with(&r0("Master", all)))
            .gives(4, is("Master", BOTH)),
        Case::fence("everybody is admitted, spelled Promoted: bob goes", &with(&r0("Promoted", all)))
            .gives(4, is("Promoted", BOTH)),
        Case::fence("bob is admitted and I am not", &with(&r0("Master", &[(1, "bob")])))
            .gives(1, After::Same),
        Case::fence("charlie fences back: refused", &with(&r0("Master", &[(1, "bob"), (2, "charlie")])))
            .gives(1, After::Same),
        Case::fence("a constraint against me, spelled Promoted", &with(&r0("Promoted", &[(1, "bob")])))
            .gives(1, After::Same),
        Case::fence("another constraint stays what it is", &with(other)),
        Case::fence(
            "another resource's constraint does not count",
            &with(&constraint("r1", "ms_drbd_r1", "Master", OWN))
                .resources(&(clone("ms_drbd_r0", "r0") + &clone("ms_drbd_r1", "r1"))),
        ),
        Case::fence(
            "a name with my id that is no handler's constraint",
            &with(&r0("Master", BOTH).replace("\"ne\"", "\"eq\"")),
        )
        .gives(1, After::Same),
        Case::fence("all banned already, peer down", &with(&r0("Master", OWN)).state("bob", CLEAN_DOWN))
            .set("UP_TO_DATE_NODES", "0x1")
            .peer(2, "Connecting", "DUnknown")
            .answering(&["alice"])
            .gives(4, After::Same),
        Case::fence("the link is back while the constraint is there", &with(&r0("Master", BOTH)))
            .peer(1, "Connected", "UpToDate")
            .gives(1, After::None),
        Case::fence(
            "bob is banned, charlie is lost and down",
            &with(&r0("Master", BOTH)).state("charlie", CLEAN_DOWN),
        )
        .set("UP_TO_DATE_NODES", "0x1")
        .set("DRBD_PEER_NODE_ID", "2")
        .peer(2, "Connecting", "DUnknown")
        .answering(&["alice", "bob"])
        .gives(7, is("Master", OWN)),
        Case::fence(
            "bob is banned and gone, charlie is lost and reachable",
            &with(&r0("Master", BOTH)).state("bob", WILL_BE_FENCED),
        )
        .set("UP_TO_DATE_NODES", "0x1")
        .set("DRBD_PEER_NODE_ID", "2")
        .peer(2, "Connecting", "DUnknown")
        .answering(&["alice", "charlie"])
        .gives(4, is("Master", OWN)),
    ]
}

/// §3.1 4.
fn masks() -> Vec<Case> {
    let bad = |name: &str, mask: &str| {
        Case::fence(name, &Cluster::new()).set("UP_TO_DATE_NODES", mask).gives(1, After::Same)
    };
    let alone = r0("Master", OWN);
    vec![
        bad("a mask without 0x", "5"),
        bad("a mask that is no number", "0xzz"),
        bad("a mask with two words", "0x1 0x4"),
        bad("own bit clear", "0x4"),
        bad("own bit clear, nobody", "0x0"),
        Case::fence("a short mask", &Cluster::new()).set("UP_TO_DATE_NODES", "0x5"),
        Case::fence("a mask in capitals", &Cluster::new()).set("UP_TO_DATE_NODES", "0X00000005"),
        Case::fence("bits of nodes without a name", &Cluster::new()).set("UP_TO_DATE_NODES", "0x800000F5"),
        Case::fence("own node id is no number", &Cluster::new())
            .set("DRBD_MY_NODE_ID", "me")
            .gives(1, After::Same),
        Case::fence("own node id is missing", &Cluster::new()).unset("DRBD_MY_NODE_ID").gives(1, After::Same),
        Case::fence("own node id is too large", &Cluster::new())
            .set("DRBD_MY_NODE_ID", "32")
            .gives(1, After::Same),
        Case::fence("no mask, but the peer's name", &Cluster::new())
            .unset("UP_TO_DATE_NODES")
            .set("DRBD_PEER", "bob")
            .gives(4, After::Is(alone.clone())),
        {
            let mut case = Case::fence("node ids above the first ones", &Cluster::new())
                .unset("DRBD_NODE_ID_0")
                .set("DRBD_NODE_ID_17", "alice")
                .set("DRBD_MY_NODE_ID", "17")
                .set("UP_TO_DATE_NODES", "0x20004")
                .gives(4, is("Master", &[(17, "alice"), (2, "charlie")]));
            // The order is that of the node ids.
            case.after = is("Master", &[(2, "charlie"), (17, "alice")]);
            case
        },
        Case::fence("the host is called otherwise than DRBD says", &Cluster::new()).host("mallory"),
        Case::fence("two nodes", &Cluster::two_nodes())
            .unset("DRBD_NODE_ID_2")
            .set("UP_TO_DATE_NODES", "0x1")
            .without(2)
            .gives(4, After::Is(alone)),
    ]
}

impl Case {
    fn host(mut self, host: &'static str) -> Self {
        self.host = host;
        self
    }

    fn without(mut self, id: u8) -> Self {
        self.peers.retain(|peer| peer.id != id);
        self
    }

    fn quorum(mut self, text: Option<&'static str>) -> Self {
        self.quorum = text;
        self
    }
}

/// §3.3 b.
fn quorum() -> Vec<Case> {
    let mut none = Cluster::new();
    none.quorum = "0";
    let down = Cluster::new().state("bob", CLEAN_DOWN);
    vec![
        Case::fence("no quorum in the CIB", &none).gives(1, After::Same),
        Case::fence("no quorum says the membership", &Cluster::new()).quorum(Some("0")).gives(1, After::Same),
        Case::fence("no quorum anywhere", &none).quorum(Some("0")).gives(1, After::Same),
        Case::fence("no quorum and a peer that is down", &down)
            .answering(&["alice"])
            .quorum(Some("0"))
            .gives(1, After::Same),
        Case::fence("the membership says nothing", &Cluster::new()).quorum(Some("")).gives(1, After::Same),
        Case::fence("the membership tool hangs", &Cluster::new())
            .quorum(None)
            .gives(1, After::Same)
            .reads_at_most(9),
        Case::fence("no quorum, but a suitable constraint", &none_with(&r0("Master", BOTH)))
            .quorum(Some("0"))
            .gives(4, After::Same),
        Case::fence("no quorum, and the link is back: the constraint stays", &none_with(&r0("Master", BOTH)))
            .peer(1, "Connected", "UpToDate")
            .gives(1, After::Same),
    ]
}

fn none_with(constraints: &str) -> Cluster {
    let mut cluster = Cluster::new().constraints(constraints);
    cluster.quorum = "0";
    cluster
}
