//! Differences that stay: why, and where.

/// Why a difference may stay.
enum Why {
    /// It is there in some runs.
    Chance(&'static str),
    /// It is there in every run. If it is missing at a place of the list, the scenario fails.
    Choice(&'static str),
}
use Why::{Chance, Choice};

/// A scenario and a part of the difference.
type Occurrence = (&'static str, &'static str);

const KNOWN_DIFFERENCES: &[(Why, &[Occurrence])] = &[
    (
        Choice("drbdadm 9.22 passes a word too many and fails; ours outdates (docs/deviations.md)"),
        &[("11-roles", "drbdadm outdate r0"), ("17-graceful", "drbdadm outdate r0")],
    ),
    (
        Choice("NBD clients that have a device open are known by number only"),
        &[("11-roles", "opened by sh (pid")],
    ),
    (Choice("a shrink is announced (docs/deviations.md)"), &[("25-resize", "r0/0: shrunk from")]),
    (
        Choice("not kept in the metadata"),
        &[
            ("17-graceful", "last agreed max bio size"),
            ("24-integrity", "last agreed max bio size"),
            ("38-io-error", "last agreed max bio size"),
            ("45-attach-stuck", "last agreed max bio size"),
        ],
    ),
    (
        Choice("commands that were given at once run one after the other here, so a refusal has other words"),
        &[
            ("11-roles", "vm2$ drbdadm primary r0: want"),
            ("12-roles-three", "vm1$ drbdadm primary r0: want"),
            (
                "12-roles-three",
                "events2 vm1 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:10103",
            ),
            (
                "12-roles-three",
                "events2 vm3 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:1010",
            ),
            ("12-roles-three", "events2 vm3 connection name:r0 peer-node-id:0"),
        ],
    ),
    (
        Choice("a node that left a third one is DUnknown, not Outdated, there"),
        &[
            ("12-roles-three", "07-after vm1"),
            ("12-roles-three", "events2 vm1 peer-device name:r0 peer-node-id:2"),
        ],
    ),
    (
        Chance("which of two peers tells a node first that there are UpToDate replicas"),
        &[
            (
                "12-roles-three",
                "events2 vm2 resource name:r0: only ours: force-io-failures:no may_promote:yes promotion_score:10001",
            ),
            (
                "12-roles-three",
                "events2 vm3 resource name:r0: only ours: force-io-failures:no may_promote:yes promotion_score:10001",
            ),
        ],
    ),
    (
        Chance("a node that connects again is Outdated until it is compared, if that is seen"),
        &[("12-roles-three", "events2 vm2 peer-device name:r0 peer-node-id:2")],
    ),
    (
        Choice("a race of the kernel: the Primary goes on showing Outdated"),
        &[
            ("17-graceful", "03-reconnected vm1"),
            ("17-graceful", "04-vm1-standalone vm1"),
            ("17-graceful", "events2 vm1 peer-device"),
            ("17-graceful", "events2 vm1 resource"),
        ],
    ),
    (
        Choice("what a verify found is repaired when the nodes connect again"),
        &[
            (
                "23-verify",
                "06-verified-range vm1 drbdsetup status --verbose --statistics: vm2: out-of-sync: want 12, got 8",
            ),
            (
                "23-verify",
                "06-verified-range vm2 drbdsetup status --verbose --statistics: vm1: out-of-sync: want 12, got 8",
            ),
            ("23-verify", "\"out-of-sync\": 12,, got \"out-of-sync\": 8,"),
            ("23-verify", "\"percent-in-sync\": 99.85, got \"percent-in-sync\": 99.90"),
            ("23-verify", "helper:before-resync-source: only ours: "),
            ("23-verify", "helper:before-resync-target: only ours: "),
            ("23-verify", "helper:after-resync-target: only ours: "),
            ("23-verify", ": only ours: peer-client:no peer-disk:- replication:WFBitMap"),
            ("23-verify", ": only ours: peer-client:no peer-disk:Inconsistent replication:SyncSource"),
            ("23-verify", ": only ours: peer-client:no peer-disk:UpToDate replication:"),
            ("23-verify", "events2 vm2 device name:r0 volume:0: only ours: client:no disk:Inconsistent"),
            (
                "23-verify",
                "events2 vm2 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:1",
            ),
        ],
    ),
    (Choice("a detach leaves an empty activity log"), &[("24-integrity", "Marked additional")]),
    (
        Choice("a node that detached knows the peers' new generation"),
        &[
            ("24-integrity", "03-detached vm1 drbdadm show-gi r0: show-gi: want 8EBA"),
            ("45-attach-stuck", "03-detached vm1 drbdadm show-gi r0: show-gi: want 8F69"),
        ],
    ),
    (
        Choice("a disk that attaches is Consistent for an instant"),
        &[("24-integrity", "events2 vm2 peer-device")],
    ),
    (
        Choice("the refusal gives its reason"),
        &[("27-invalidate", "drbdadm invalidate r0: want \"(nothing)\"")],
    ),
    (
        Choice("a peer that is away is DUnknown until it is back"),
        &[("27-invalidate", "07-remote-alone vm1"), ("27-invalidate", "events2 vm1 peer-device")],
    ),
    (
        Chance("a peer that is away is DUnknown when another node has resynced it"),
        &[("28-three-nodes", ": only ours: peer-client:no peer-disk:DUnknown replication:Off")],
    ),
    (
        Chance("which of two targets is done first, and whether the other then needs the second source"),
        &[
            ("28-three-nodes", " peer-disk:- replication:WFBitMap"),
            ("28-three-nodes", " peer-disk:Inconsistent replication:SyncSource"),
            ("28-three-nodes", " peer-disk:Inconsistent replication:PausedSyncS"),
            ("28-three-nodes", " peer-disk:UpToDate replication:SyncTarget"),
            ("28-three-nodes", " peer-disk:UpToDate replication:PausedSyncT"),
            ("28-three-nodes", " peer-disk:Inconsistent replication:Established"),
            ("28-three-nodes", " peer-disk:Outdated replication:Established"),
            ("28-three-nodes", " peer-disk:UpToDate replication:Established"),
            (
                "28-three-nodes",
                "events2 vm3 helper name:r0 peer-node-id:1 conn-name:vm2 volume:0 minor:0 helper:after-",
            ),
            (
                "28-three-nodes",
                "events2 vm2 resource name:r0: only ours: force-io-failures:no may_promote:no",
            ),
            (
                "28-three-nodes",
                "events2 vm2 helper name:r0 peer-node-id:2 conn-name:vm3 volume:0 minor:0 helper:before-",
            ),
            (
                "28-three-nodes",
                "events2 vm3 helper name:r0 peer-node-id:1 conn-name:vm2 volume:0 minor:0 helper:before-",
            ),
            (
                "28-three-nodes",
                "events2 vm3 resource name:r0: only recorded: force-io-failures:no may_promote:no",
            ),
            (
                "28-three-nodes",
                "events2 vm3 resource name:r0: only ours: force-io-failures:no may_promote:no",
            ),
            ("28-three-nodes", "events2 vm3 device name:r0 volume:0: only ours: client:no disk:Outdated"),
        ],
    ),
    (
        Chance("how each of three finds out that a link is cut, how often it tries again, and in what order"),
        &[
            ("30-tiebreaker", " peer-disk:DUnknown replication:Off"),
            ("30-tiebreaker", " peer-disk:Diskless replication:Established"),
            ("30-tiebreaker", " peer-disk:Inconsistent replication:Established"),
            ("30-tiebreaker", " peer-disk:Outdated replication:Established"),
            ("30-tiebreaker", " peer-disk:Consistent replication:Established"),
            ("30-tiebreaker", " peer-disk:UpToDate replication:Established"),
            ("30-tiebreaker", ": client:no disk:Consistent quorum:yes"),
            ("30-tiebreaker", ": connection:BrokenPipe role:Unknown"),
            ("30-tiebreaker", ": connection:Unconnected role:Unknown"),
            ("30-tiebreaker", ": connection:Connecting role:Unknown"),
            ("30-tiebreaker", ": established:"),
            ("30-tiebreaker", ": client:no disk:Outdated quorum:no"),
            ("30-tiebreaker", ": client:no disk:UpToDate quorum:no"),
            ("30-tiebreaker", ": client:no disk:Detaching quorum:"),
            ("30-tiebreaker", "events2 vm1 resource name:r0: only ours: force-io-failures:no may_promote:no"),
        ],
    ),
    (
        Chance("whether the status is read before or after a majority has stored that a replica was dropped"),
        &[
            ("30-tiebreaker with a roster", "vm2: peer-disk: want DUnknown, got Outdated"),
            ("30-tiebreaker with a roster", "\"DUnknown\",, got \"peer-disk-state\": \"Outdated\""),
        ],
    ),
    (
        Choice("the tiebreaker is one of the roster's voters"),
        &[(
            "30-tiebreaker with a roster",
            "need 2 for quorum\", got \"1 of 3 nodes visible, need 2 for quorum",
        )],
    ),
    (
        Choice("a replica that the roster has dropped is Outdated, and the generation changes at once"),
        &[
            ("30-tiebreaker with a roster", "03-vm2-isolated vm1 drbdadm show-gi"),
            ("30-tiebreaker with a roster", "03-vm2-isolated vm2 drbdadm show-gi"),
        ],
    ),
    (
        Chance(
            "an absent replica is Outdated once it has heard of its removal, if it reconnects to the third node first",
        ),
        &[("30-tiebreaker with a roster", "only ours: peer-client:no peer-disk:Outdated replication:Off")],
    ),
    (
        Chance(
            "an isolated Primary that misses the replica first proposes a roster, which is a new generation",
        ),
        &[
            ("30-tiebreaker with a roster", "05-vm1-isolated vm2 drbdadm show-gi"),
            ("30-tiebreaker with a roster", "06-vm2-took-over vm1 drbdadm show-gi"),
            ("30-tiebreaker with a roster", "06-vm2-took-over vm2 drbdadm show-gi"),
        ],
    ),
    (
        Chance("a replica that returns has quorum, and is Outdated until it is a holder again"),
        &[
            ("30-tiebreaker with a roster", ": only ours: client:no disk:Outdated quorum:yes"),
            ("30-tiebreaker with a roster", ": only recorded: client:no disk:UpToDate quorum:yes"),
            (
                "30-tiebreaker with a roster",
                "vm2 resource name:r0: only ours: force-io-failures:no may_promote:no",
            ),
        ],
    ),
    (Choice("the kernel's events came out of order"), &[("30-tiebreaker", "events2 vm1 skipped")]),
    (
        Choice("the slot of a node that is away is cleared earlier"),
        &[("30-tiebreaker", "07-healed-2 vm1 drbdadm show-gi")],
    ),
    (
        Chance("bits of writes that were not confirmed by all when the link was cut"),
        &[
            (
                "30-tiebreaker",
                "03-vm2-isolated vm2 drbdsetup status --verbose --statistics: vm1: out-of-sync",
            ),
            ("30-tiebreaker", "03-vm2-isolated vm2 drbdsetup status --json: json: want \"out-of-sync\""),
            ("30-tiebreaker", "03-vm2-isolated vm2 drbdsetup status --json: json: want \"percent-in-sync\""),
        ],
    ),
    (
        Choice("nodes with different verify-alg connect, as with 9.3"),
        &[
            ("42-options-online", "vm1$ drbdadm cstate r0: want"),
            ("42-options-online", "vm2$ drbdadm cstate r0: want"),
            ("42-options-online", ": only recorded: connection:"),
            ("42-options-online", ": only recorded: established:"),
        ],
    ),
    (
        Choice("the recorder found the node while its handlers ran"),
        &[
            ("21-split-brain-pri-lost", "connection: want Connecting, got StandAlone"),
            (
                "21-split-brain-pri-lost",
                "\"connection-state\": \"Connecting\",, got \"connection-state\": \"StandAlone\"",
            ),
            (
                "38-io-error",
                "06-called vm2 drbdsetup status --verbose --statistics: vm1: peer-disk: want UpToDate, got Diskless",
            ),
            (
                "38-io-error",
                "06-called vm2 drbdsetup status --verbose --statistics: vm1: want resync-suspended:no",
            ),
            ("38-io-error", "\"peer-disk-state\": \"UpToDate\",, got \"peer-disk-state\": \"Diskless\""),
        ],
    ),
    (
        Chance("a resync of 24 KiB is over before the recorded disconnect interrupts it"),
        &[
            ("21-split-brain-pri-lost", " peer-disk:- replication:WFBitMap"),
            ("21-split-brain-pri-lost", " peer-disk:Inconsistent replication:SyncSource"),
            ("21-split-brain-pri-lost", " peer-disk:UpToDate replication:SyncTarget"),
            ("21-split-brain-pri-lost", " peer-disk:Inconsistent replication:Off"),
            ("21-split-brain-pri-lost", " peer-disk:DUnknown replication:Off"),
            ("21-split-brain-pri-lost", " peer-disk:Outdated replication:Established"),
            ("21-split-brain-pri-lost", " peer-disk:UpToDate replication:Established"),
            ("21-split-brain-pri-lost", "events2 vm2 device name:r0 volume:0: only ours: client:no disk:"),
            (
                "21-split-brain-pri-lost",
                "events2 vm1 resource name:r0: only ours: force-io-failures:no may_promote:no",
            ),
            ("21-split-brain-pri-lost", "events2 vm2 resource name:r0: only"),
        ],
    ),
    (
        Choice("what a disk did not take is out of sync from then on, on both nodes"),
        &[
            (
                "38-io-error",
                "02-detach-primary vm2 drbdsetup status --verbose --statistics: vm1: out-of-sync: want 4, got 8",
            ),
            (
                "38-io-error",
                "08-passed-on-write vm1 drbdsetup status --verbose --statistics: vm2: out-of-sync: want 0, got 8",
            ),
            (
                "38-io-error",
                "08-passed-on-write vm2 drbdsetup status --verbose --statistics: vm1: out-of-sync: want 0, got 8",
            ),
            (
                "38-io-error",
                "09-passed-on-read vm1 drbdsetup status --verbose --statistics: vm2: out-of-sync: want 4, got 8",
            ),
            (
                "38-io-error",
                "09-passed-on-read vm2 drbdsetup status --verbose --statistics: vm1: out-of-sync: want 0, got 8",
            ),
            (
                "38-io-error",
                "11-metadata-error vm2 drbdsetup status --verbose --statistics: vm1: out-of-sync: want 0, got 4",
            ),
            ("38-io-error", "json: want \"out-of-sync\": "),
            ("38-io-error", "json: want \"percent-in-sync\": "),
        ],
    ),
    (
        Choice("bits that were not on the disk yet when it failed come from its activity log"),
        &[(
            "38-io-error",
            "want \"Marked additional 12 MB as out-of-sync based on AL.\", got \"Marked additional 24 MB",
        )],
    ),
    (
        Choice("said in other words"),
        &[
            (
                "38-io-error",
                "see the kernel log there\", got \"Declined by peer vm1 (id: 0), see the log there\"",
            ),
            ("38-io-error", "11-metadata-error vm1 drbdadm show-gi r0"),
        ],
    ),
    (
        Choice(
            "a Secondary whose disk fails before it was flushed ends the connection: it may lack more than the last write",
        ),
        &[
            ("38-io-error", ": only ours: connection:BrokenPipe role:Unknown"),
            ("38-io-error", ": only ours: connection:Unconnected role:Unknown"),
            ("38-io-error", ": only ours: connection:Connecting role:Unknown"),
            ("38-io-error", ": only ours: connection:Connected role:"),
            ("38-io-error", ": only ours: established:"),
            ("38-io-error", ": only ours: peer-client:no peer-disk:DUnknown replication:Off"),
            (
                "38-io-error",
                "events2 vm2 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:0",
            ),
            (
                "38-io-error",
                "events2 vm2 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:1",
            ),
        ],
    ),
    (
        Chance("how soon that connection is back"),
        &[
            ("38-io-error", "04-detach-secondary vm1 drbdsetup status"),
            ("38-io-error", "04-detach-secondary vm2 drbdadm show-gi r0: show-gi: want 41B0"),
            ("38-io-error", ": only ours: peer-client:no peer-disk:Diskless replication:Established"),
        ],
    ),
    (
        Chance("a demotion compares the replicas: how far the resync got when the connection was ended"),
        &[
            ("38-io-error", ": only ours: peer-client:no peer-disk:- replication:WFBitMap"),
            ("38-io-error", ": only ours: peer-client:no peer-disk:UpToDate replication:SyncTarget"),
            ("38-io-error", ": only ours: peer-client:no peer-disk:Inconsistent replication:SyncSource"),
            ("38-io-error", ": only ours: peer-client:no peer-disk:UpToDate replication:Established"),
            ("38-io-error", ": only recorded: peer-client:no peer-disk:DUnknown replication:Off"),
            ("38-io-error", ": only recorded: peer-client:no peer-disk:Inconsistent replication:Off"),
            ("38-io-error", ": only ours: force-io-failures:no may_promote:yes promotion_score:1010"),
        ],
    ),
    (
        Choice("a disk that attaches is Consistent for an instant there"),
        &[("38-io-error", ": only ours: peer-client:no peer-disk:Consistent replication:Established")],
    ),
    (
        Choice("the kernel's Primary never ends an attach; here the disk is resynced, and goes on"),
        &[
            ("45-attach-stuck", "vm1$ drbdadm attach r0: want \"Marked additional 9840 KB"),
            ("45-attach-stuck", "vm1$ drbdadm attach r0: want \"\", got \"(nothing)\""),
            ("45-attach-stuck", "vm1$ drbdadm attach r0: want \"(time out)\", got \"(nothing)\""),
            ("45-attach-stuck", "vm1$ drbdadm attach r0: want exit 124, got 0"),
            (
                "45-attach-stuck",
                "04-changed vm1 drbdsetup status --verbose --statistics: r0: disk: want Negotiating, got UpToDate",
            ),
            (
                "45-attach-stuck",
                "04-changed vm1 drbdsetup status --verbose --statistics: r0: blocked: want upper, got no",
            ),
            ("45-attach-stuck", "\"disk-state\": \"Negotiating\",, got \"disk-state\": \"UpToDate\""),
            ("45-attach-stuck", "04-changed vm1 drbdadm show-gi r0: show-gi: want 0000000000000000:"),
            (
                "45-attach-stuck",
                "events2 vm1 device name:r0 volume:0: only ours: client:no disk:Inconsistent",
            ),
            ("45-attach-stuck", "events2 vm1 device name:r0 volume:0: only ours: client:no disk:UpToDate"),
            ("45-attach-stuck", "helper:before-resync-target: only ours: "),
            ("45-attach-stuck", "helper:after-resync-target: only ours: "),
            ("45-attach-stuck", "helper:before-resync-source: only ours: "),
            ("45-attach-stuck", ": only ours: peer-client:no peer-disk:- replication:WFBitMapT"),
            ("45-attach-stuck", ": only ours: peer-client:no peer-disk:UpToDate replication:SyncTarget"),
            ("45-attach-stuck", ": only ours: peer-client:no peer-disk:Consistent replication:Established"),
            ("45-attach-stuck", ": only ours: peer-client:no peer-disk:Inconsistent replication:SyncSource"),
            ("45-attach-stuck", ": only ours: peer-client:no peer-disk:UpToDate replication:Established"),
            (
                "45-attach-stuck",
                "events2 vm1 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:10",
            ),
            (
                "45-attach-stuck",
                "events2 vm2 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:10",
            ),
        ],
    ),
    (
        Choice(
            "the write that the kernel's attach held up for ever is done here, and nothing keeps the device open",
        ),
        &[
            ("45-attach-stuck", "want exit 124, got: wrote 8192/8192 bytes at offset 2457600"),
            ("45-attach-stuck", "vm1$ drbdadm secondary r0: want"),
            ("45-attach-stuck", "vm1$ drbdadm down r0: want"),
            ("45-attach-stuck", "vm2$ drbdadm down r0: want"),
            ("45-attach-stuck", ": only ours: force-io-failures:no may_promote:yes promotion_score:1010"),
            (
                "45-attach-stuck",
                ": only ours: force-io-failures:no may_promote:no promotion_score:0 role:Secondary",
            ),
            ("45-attach-stuck", ": only ours: connection:Connected role:Secondary"),
            ("45-attach-stuck", ": only ours: established:no"),
            ("45-attach-stuck", ": only ours: peer-client:no peer-disk:DUnknown replication:Off"),
            ("45-attach-stuck", ": only ours: client:no disk:Detaching"),
            ("45-attach-stuck", ": only ours: client:no disk:Diskless"),
            ("45-attach-stuck", ": only ours: destroy"),
        ],
    ),
    (
        Choice("the role of a peer is known from the beginning: there it is Secondary for an instant"),
        &[(
            "44-peer-8.4",
            "events2 vm1 connection name:r0 peer-node-id:1 conn-name:vm2: only recorded: connection:Connected role:Secondary",
        )],
    ),
    (
        Choice(
            "a Secondary that leaves a Primary is Outdated at once: there it can be promoted until they meet again",
        ),
        &[(
            "44-peer-8.4",
            "events2 vm1 resource name:r0: only ours: force-io-failures:no may_promote:no promotion_score:0 role:Secondary",
        )],
    ),
    (
        Choice("two Primaries that write to the same places stay connected and equal"),
        &[
            ("32-dual-primary", "02-after-writes vm2 drbdsetup status"),
            ("32-dual-primary", "02-after-writes vm2 drbdadm show-gi"),
            ("32-dual-primary", ": only ours: connection:Connected role:Secondary"),
            (
                "32-dual-primary",
                "resource name:r0: only recorded: force-io-failures:no may_promote:no promotion_score:10101",
            ),
            (
                "32-dual-primary",
                "resource name:r0: only ours: force-io-failures:no may_promote:yes promotion_score:10102",
            ),
        ],
    ),
    (
        Chance("when the peer of a Primary that was alone is gone, too"),
        &[("32-dual-primary", ": only recorded: established:"), ("32-dual-primary", "promotion_score:1010")],
    ),
];

/// The places of a scenario. Those of a recording apply to its variants as well.
fn places(scenario: &str) -> impl Iterator<Item = (&'static Why, &'static str)> {
    let all = KNOWN_DIFFERENCES
        .iter()
        .flat_map(|(why, places)| places.iter().map(move |(at, part)| (why, *at, *part)));
    all.filter(move |(_, at, _)| scenario.starts_with(at)).map(|(why, _, part)| (why, part))
}

/// Whether a difference has a reason to stay.
pub fn may_stay(scenario: &str, difference: &str) -> bool {
    reason(scenario, difference).is_some()
}

fn reason(scenario: &str, difference: &str) -> Option<&'static str> {
    let (Chance(reason) | Choice(reason), _) =
        places(scenario).find(|(_, part)| difference.contains(part))?;
    Some(reason)
}

/// What is wrong with the differences of a scenario: those without a reason to stay, and places of the list without a
/// difference.
pub fn wrong(scenario: &str, mut differences: Vec<String>) -> Vec<String> {
    let stale = places(scenario).filter_map(|(why, part)| match why {
        Choice(reason) if !differences.iter().any(|d| d.contains(part)) => {
            Some(format!("kept.rs: {part:?} differs no more ({reason})"))
        }
        _ => None,
    });
    let mut stale: Vec<String> = stale.collect();
    let kept: Vec<String> = differences.extract_if(.., |d| may_stay(scenario, d)).collect();
    differences.append(&mut stale);
    // In a failure, these would bury the cause.
    for difference in kept.iter().filter(|_| differences.is_empty()) {
        println!("kept, {}:\n{difference}", reason(scenario, difference).unwrap());
    }
    differences
}
