//! What one node makes of all copies that it knows of: one situation after the other, without a cluster.
//!
//! Each objection is a rule's. Without that rule the two copies are compared, and the wrong one may win.

use super::objections::Objection;
use super::state::Crash;
use super::told::PeerUuids;
use crate::Core;
use crate::config::{CoreConfig, ResourceConfig};
use crate::connection::{Connection, Left, PeerDevice};
use crate::device::Device;
use crate::rule::{Rule, Rules};
use crate::state::{ConnStates, DevStates, Pause, PdStates};
use crate::tables::uuid::UuidSet;
use crate::types::{NodeId, VolumeNr};
use enumset::EnumSet;
use palisade_wire::UuidFlags;
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role, WireProtocol};

const V: VolumeNr = VolumeNr(0);
/// Generations, each gone on from the one before.
const BEFORE: u64 = 0x10;
const OLD: u64 = 0x20;
const NEW: u64 = 0x30;
/// One that has gone on from the oldest as well.
const APART: u64 = 0x40;

fn id(n: u8) -> NodeId {
    NodeId::new(n).unwrap()
}

fn generation(current: u64) -> UuidSet {
    let left: &[u64] = match current {
        NEW => &[OLD, BEFORE],
        OLD | APART => &[BEFORE],
        _ => &[],
    };
    let mut set = UuidSet { current, ..UuidSet::default() };
    for (to, from) in set.history.iter_mut().zip(left) {
        *to = *from;
    }
    set
}

/// This node, as it sees its own disk and its peers.
struct Node(Core);

impl Node {
    fn with(role: Role, disk: DiskState, current: u64) -> Self {
        let resource = ResourceConfig::default();
        let mut core = Core::new(CoreConfig { name: "r0".into(), node_id: id(0), resource, seed: [0; 32] });
        let mut ldev = crate::ldev::tests::attached();
        (ldev.sb.current_uuid, ldev.sb.history) = (current, generation(current).history);
        core.devs.insert(V, Device { vnr: V, ldev: Some(ldev), ..Device::default() });
        core.st.role = role;
        core.st.devs.insert(V, DevStates { disk, quorum: true, lets_other_volume_first: false });
        Self(core)
    }

    /// A peer that is connected, unless nothing is known to be replicated.
    fn peer(mut self, n: u8, repl: ReplState, pdsk: DiskState, current: u64) -> Self {
        let n = id(n);
        let cstate = if repl == ReplState::Off { ConnState::Connecting } else { ConnState::Connected };
        let mut conn = Connection { peer: n, diskful: true, ..Connection::default() };
        conn.net.protocol = WireProtocol::C;
        self.0.conns.insert(n, conn);
        self.0.st.conns.insert(n, ConnStates { cstate, peer_role: Role::Secondary });
        let state = PdStates {
            repl,
            pdsk,
            pause: Pause::default(),
            peer_quorum: false,
            awaits_fencing: false,
            fenced_client: false,
        };
        self.0.st.pds.insert((n, V), state);
        let mut device = PeerDevice::default();
        let set = generation(current);
        device.told.names_generations(PeerUuids {
            set,
            dirty_bits: 0,
            flags: UuidFlags::STABLE,
            node_mask: 0,
        });
        self.0.pds.insert((n, V), device);
        self
    }

    /// Its disk is what a crash left of it.
    fn crashed(mut self, n: u8) -> Self {
        let told = &mut self.0.pds.get_mut(&(id(n), V)).unwrap().told;
        let mut uuids = told.of_disk().unwrap().clone();
        uuids.flags.insert(UuidFlags::CRASHED_PRIMARY);
        told.names_generations(uuids);
        self
    }

    fn knowing(mut self, fact: impl FnOnce(&mut Core)) -> Self {
        fact(&mut self.0);
        self
    }
}

/// A situation, and who connects in it with which disk.
struct Situation {
    node: Node,
    connects: (u8, DiskState),
    objection: Objection,
    rule: Rule,
}

impl Situation {
    fn objection(&self) -> Option<Objection> {
        let (n, disk) = (id(self.connects.0), self.connects.1);
        let theirs = self.node.0.told(n, V).unwrap();
        let core = &self.node.0;
        core.objection(n, V, disk).or_else(|| core.objection_to_source(n, V, theirs, disk, true))
    }
}

fn situations() -> Vec<Situation> {
    use DiskState::{Consistent, Inconsistent, Outdated, UpToDate};
    use ReplState::{Established, Off, SyncTarget};
    use Role::{Primary, Secondary};
    let works_on_newer = |core: &mut Core| core.devs.get_mut(&V).unwrap().exposed_uuid = NEW;
    vec![
        // It reads from node 2 until its own disk is current.
        Situation {
            node: Node::with(Primary, Outdated, OLD)
                .peer(1, Off, Outdated, OLD)
                .peer(2, Established, UpToDate, NEW)
                .knowing(works_on_newer),
            connects: (1, Consistent),
            objection: Objection::BehindWhatIsServed,
            rule: Rule::RemembersWhatItWorkedOn,
        },
        Situation {
            node: Node::with(Primary, Outdated, OLD).peer(1, Off, Outdated, OLD).knowing(works_on_newer),
            connects: (1, Consistent),
            objection: Objection::ServedDataAway,
            rule: Rule::RemembersWhatItWorkedOn,
        },
        // Node 2 has gone on, and is away. The two older ones would become current without it.
        Situation {
            node: Node::with(Secondary, Outdated, OLD)
                .peer(1, Off, Outdated, OLD)
                .peer(2, Off, Outdated, NEW),
            connects: (1, Consistent),
            objection: Objection::NewerElsewhere(id(2)),
            rule: Rule::NoQuorumForWhoIsOlder,
        },
        // The peer was current when this Primary lost it together with its quorum. Node 2 may have resynced it.
        Situation {
            node: Node::with(Primary, UpToDate, OLD)
                .peer(1, Off, Outdated, OLD)
                .peer(2, Off, Outdated, OLD)
                .knowing(|core| {
                    core.st.devs.get_mut(&V).unwrap().quorum = false;
                    let left = Left { unflushed: false, current: true, primary: false, restarted: false };
                    core.pds.get_mut(&(id(1), V)).unwrap().left = Some(left);
                }),
            connects: (1, Inconsistent),
            objection: Objection::ReplacedMeanwhile,
            rule: Rule::NoQuorumFromAbandonedTarget,
        },
        // The others left this disk behind, and then crashed before they wrote anything.
        Situation {
            node: Node::with(Secondary, Outdated, OLD)
                .peer(1, Off, Outdated, OLD)
                .crashed(1)
                .knowing(|core| core.devs.get_mut(&V).unwrap().complete_in = OLD),
            connects: (1, UpToDate),
            objection: Objection::PeerCrashed,
            rule: Rule::LeftBehindEqualsCrashed,
        },
        // Node 2 is Primary without a current disk, and reads from this one.
        Situation {
            node: Node::with(Secondary, UpToDate, OLD)
                .peer(1, Off, Outdated, APART)
                .peer(2, Established, Inconsistent, OLD)
                .knowing(|core| core.st.conns.get_mut(&id(2)).unwrap().peer_role = Primary),
            connects: (1, UpToDate),
            objection: Objection::ServesPrimary,
            rule: Rule::DataOfDisklessPrimaryStays,
        },
        // Node 2 survived the crash of node 1, and fills this disk.
        Situation {
            node: Node::with(Secondary, Inconsistent, OLD)
                .peer(1, Off, Outdated, OLD)
                .crashed(1)
                .peer(2, SyncTarget, UpToDate, OLD)
                .knowing(|core| core.devs.get_mut(&V).unwrap().crash = Crash::None),
            connects: (1, Outdated),
            objection: Objection::BetterSource,
            rule: Rule::BetterSourceFirst,
        },
    ]
}

#[test]
fn each_objection_is_a_rules() {
    for mut situation in situations() {
        let expected = situation.objection;
        assert_eq!(situation.objection(), Some(expected));
        situation.node.0.rules = Rules::of(EnumSet::all() - situation.rule);
        assert_eq!(situation.objection(), None, "{expected:?} without {:?}", situation.rule);
    }
}

/// All replicas are there, and none counts as current.
#[test]
fn the_newest_of_all_becomes_current() {
    use DiskState::Outdated;
    let meets = |own, theirs: [u64; 2]| {
        let mut node = Node::with(Role::Secondary, Outdated, own);
        for (n, current) in (1..).zip(theirs) {
            node = node.peer(n, ReplState::Established, Outdated, current);
        }
        let became = node.0.newest_is_current();
        assert_eq!(node.0.st.disk(V) == DiskState::UpToDate, became);
        became
    };
    assert!(meets(NEW, [OLD, BEFORE]));
    assert!(meets(NEW, [NEW, OLD]), "equal copies lack nothing of each other");
    assert!(!meets(OLD, [NEW, OLD]));
    assert!(!meets(NEW, [APART, OLD]), "both have gone on from the oldest: an administrator chooses");
    let away = Node::with(Role::Secondary, Outdated, NEW)
        .peer(1, ReplState::Established, Outdated, OLD)
        .peer(2, ReplState::Off, DiskState::DUnknown, OLD)
        .knowing(|core| assert!(!core.newest_is_current(), "node 2 may have gone on"));
    assert_eq!(away.0.st.disk(V), Outdated);
}

/// A node without a disk knows which generation is served.
#[test]
fn a_replica_that_calls_itself_current_is_not_if_another_one_went_on() {
    let node = Node::with(Role::Secondary, DiskState::Diskless, 0)
        .peer(1, ReplState::Established, DiskState::UpToDate, OLD)
        .peer(2, ReplState::Established, DiskState::UpToDate, NEW)
        .knowing(|core| core.devs.get_mut(&V).unwrap().ldev = None);
    assert!(node.0.saw_newer(id(1), V));
    assert!(!node.0.saw_newer(id(2), V));
}

#[test]
fn a_crash_took_writes_from_one_of_two_equal_copies() {
    let both = || Node::with(Role::Secondary, DiskState::Consistent, OLD);
    let peer = |node: Node| node.peer(1, ReplState::Off, DiskState::Consistent, OLD);
    let spared = |node: &Node| node.0.peer_was_spared(id(1), V);
    assert_eq!(spared(&peer(both())), None);
    assert_eq!(spared(&peer(both()).crashed(1)), Some(false));
    let own = peer(both()).knowing(|core| core.devs.get_mut(&V).unwrap().crash = Crash::Primary);
    assert_eq!(spared(&own), Some(true));
    let early = peer(both()).crashed(1);
    let early = early.knowing(|core| {
        core.conns.get_mut(&id(1)).unwrap().net.protocol = WireProtocol::A;
    });
    assert_eq!(spared(&early), None, "the crashed Primary alone may have completed writes");
}
