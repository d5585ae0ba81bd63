//! What a seed stands for: a cluster, and a list of things that happen to it.
//!
//! Every step carries what it needs, so that a step can be left out without changing the others.

mod clusters;
mod lifecycle;
mod sites;

use crate::node::NodeConfig;
use crate::rng::Rng;
use crate::world::{MS, SECOND, Speed, US};
use palisade_core::RuleSet;
use palisade_core::auth::DigestAlg;
use palisade_core::config::{Fencing, OnCongestion, OnNoQuorum, QuorumOption, ReadBalancing, RrConflict};
use palisade_wire::enums::{AfterSb, WireProtocol};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Something that happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Op {
    /// The cluster manager wants a Primary there, unless there is one elsewhere.
    Promote(usize),
    /// It gives up the Primary role.
    Demote(usize),
    /// A live migration ends: if this node is Primary, the others close the device and are demoted.
    DemoteOthers(usize),
    /// Front ends of whoever is Primary issue requests.
    Load {
        /// Requests.
        count: u32,
        /// Longest pause between two, nanoseconds.
        gap: u64,
        /// What they do.
        seed: u64,
    },
    /// The Primary's front end writes one block there.
    Write(u64),
    /// Both directions lose everything.
    Cut(usize, usize),
    /// One direction loses everything.
    CutOneWay(usize, usize),
    /// No link of that node works.
    Isolate(usize),
    /// That pair's link works again.
    Heal(usize, usize),
    /// All links work again.
    HealAll,
    /// The sockets of that pair break.
    Reset(usize, usize),
    /// Packets of one direction take that much longer, nanoseconds.
    Slow(usize, usize, u64),
    /// Power loss.
    Crash(usize),
    /// Power loss of all nodes at once.
    CrashAll,
    /// A fault that no step repairs. It lasts until the other nodes have had to recover in spite of it.
    Outage(Outage),
    /// The process dies.
    Kill(usize),
    /// A dead node starts.
    Restart(usize),
    /// Administrator's disconnect.
    Disconnect(usize, usize, bool),
    /// Administrator's connect.
    Connect(usize, usize),
    /// Administrator's detach.
    Detach(usize, bool),
    /// Administrator's attach.
    Attach(usize),
    /// `drbdadm outdate`.
    Outdate(usize),
    /// Full resync towards this node.
    Invalidate(usize),
    /// Resync of that peer.
    InvalidateRemote(usize, usize),
    /// The data device fails.
    FailDisk(usize),
    /// The data device works again.
    RepairDisk(usize),
    /// Freeze front ends.
    SuspendIo(usize),
    /// Thaw them.
    ResumeIo(usize),
    /// Pause resync.
    PauseSync(usize, usize),
    /// Continue it.
    ResumeSync(usize, usize),
    /// Whether another volume of the host is resynced before.
    OtherVolumeFirst(usize, bool),
    /// The activity log gets that many extents, and is written or not.
    Log(usize, u16, bool),
    /// Online verify of replicas that should be equal.
    Verify(usize, usize),
    /// The backing devices of these nodes (a mask) have so many sectors from now on.
    Grow(u32, u64),
    /// The same on all nodes, with different leftovers in the added space, as on thick LVM.
    GrowUnzeroed(u64),
    /// Use what there is room for; `true`: the administrator says that it is clean.
    Resize(usize, bool),
    /// Something happens to the disk of that node and volume. Unlike the steps above, it never spares the last copy.
    Disk(usize, u16, DiskOp),
    /// A dead node starts, and its disks are late.
    RestartWithoutDisks(usize),
    /// A program on a Secondary opens the volumes, and reads until it is stopped.
    OpenReader(usize),
    /// It exits as soon as its reads have returned.
    CloseReader(usize),
}

/// See [`Op::Outage`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outage {
    /// Power loss.
    Node(usize),
    /// Both directions lose everything.
    Link(usize, usize),
    /// The node's disks are detached by force, and are missing after a restart.
    Disks(usize),
}

impl Outage {
    /// The nodes of which one may be left out.
    #[must_use]
    pub fn nodes(self) -> [usize; 2] {
        match self {
            Self::Node(n) | Self::Disks(n) => [n, n],
            Self::Link(a, b) => [a, b],
        }
    }
}

/// What happens to a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DiskOp {
    /// `drbdadm detach`.
    Detach,
    /// `drbdadm detach --force`.
    ForceDetach,
    /// `drbdadm attach`.
    Attach,
    /// Reads and writes of data fail.
    FailData,
    /// Flushes fail, and the cache is lost.
    FailFlushes,
    /// Writes of metadata fail.
    FailMetadata,
    /// Writes of metadata take seconds, on all disks of the node.
    SlowMetadata,
    /// While the node is down, its state file is deleted, or both copies of the record in its superblock are damaged.
    LoseRecord,
    /// While the node is down, its metadata is damaged.
    Damage(Damage),
    /// Writes of the state file fail.
    FailStateFile,
    /// A snapshot is taken of the disk and the state file.
    Copy,
    /// While the node is down, both are rolled back to that snapshot.
    Restore,
    /// Nothing fails any more.
    Repair,
    /// A new disk takes its place, if it is detached.
    Replace,
}

/// What is damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Damage {
    /// All bits are lost.
    Bitmap,
    /// The newest transaction is unreadable.
    Log,
    /// The flags claim a whole disk that no Primary was writing.
    Superblock,
}

impl Op {
    /// Takes something away from the cluster: a link, a node, a disk, or what an administrator stops or discards.
    #[must_use]
    pub fn is_fault(&self) -> bool {
        match self {
            Self::Disk(_, _, op) => !matches!(op, DiskOp::Attach | DiskOp::Repair),
            Self::RestartWithoutDisks(_)
            | Self::Cut(..)
            | Self::CutOneWay(..)
            | Self::Isolate(_)
            | Self::Reset(..)
            | Self::Slow(..)
            | Self::Crash(_)
            | Self::CrashAll
            | Self::Outage(_)
            | Self::Kill(_)
            | Self::Disconnect(..)
            | Self::Detach(..)
            | Self::Outdate(_)
            | Self::Invalidate(_)
            | Self::InvalidateRemote(..)
            | Self::FailDisk(_)
            | Self::SuspendIo(_)
            | Self::PauseSync(..)
            | Self::OtherVolumeFirst(_, true) => true,
            Self::Promote(_)
            | Self::Demote(_)
            | Self::Load { .. }
            | Self::Write(_)
            | Self::Heal(..)
            | Self::HealAll
            | Self::Restart(_)
            | Self::Connect(..)
            | Self::Attach(_)
            | Self::RepairDisk(_)
            | Self::ResumeIo(_)
            | Self::ResumeSync(..)
            | Self::Verify(..)
            | Self::Grow(..)
            | Self::GrowUnzeroed(_)
            | Self::DemoteOthers(_)
            | Self::Resize(..)
            | Self::OtherVolumeFirst(_, false)
            | Self::OpenReader(_)
            | Self::CloseReader(_)
            | Self::Log(..) => false,
        }
    }
}

/// A step of the plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    /// When, nanoseconds after the cluster is ready.
    pub at: u64,
    /// What.
    pub op: Op,
}

/// What a seed is the seed of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Family {
    /// Faults of all kinds; quorum or care protects.
    Faults,
    /// The same with fencing in the place of care.
    Fencing,
    /// The faults, around devices that grow and volumes that follow.
    Resize,
    /// The faults, with two nodes that take each other for one that runs DRBD 8.4.
    Drbd84,
    /// The faults, with one node that behaves as the kernel's DRBD 9.2.
    Kernel9,
    /// The faults, with connections that cannot keep up, and Primaries that pull ahead.
    Congestion,
    /// Two replicas and a tiebreaker, three replicas, or two with fencing, under a manager that promotes whenever it can.
    Clusters,
    /// The clusters with a quorum, in which a roster is in force. No failure is a known one.
    Roster,
    /// The same with live migrations, growth, `outdate` and `invalidate`.
    Lifecycle,
    /// The same with asynchronous replicas at a second site.
    Sites,
}

impl Family {
    /// All there are.
    pub const ALL: [Self; 10] = [
        Self::Faults,
        Self::Fencing,
        Self::Resize,
        Self::Drbd84,
        Self::Kernel9,
        Self::Congestion,
        Self::Clusters,
        Self::Roster,
        Self::Lifecycle,
        Self::Sites,
    ];

    /// The plan of a seed.
    #[must_use]
    pub fn plan(self, seed: u64) -> Plan {
        match self {
            Self::Faults => Plan::new(seed),
            Self::Fencing => Plan::fencing(seed),
            Self::Resize => Plan::resize(seed),
            Self::Drbd84 => Plan::drbd84(seed),
            Self::Kernel9 => Plan::kernel9(seed),
            Self::Congestion => Plan::congestion(seed),
            Self::Clusters => Plan::clusters(seed),
            Self::Roster => Plan::roster(seed),
            Self::Lifecycle => Plan::lifecycle(seed),
            Self::Sites => Plan::sites(seed),
        }
    }

    /// What the command line needs besides the seed.
    #[must_use]
    pub fn option(self) -> &'static str {
        match self {
            Self::Faults => "",
            Self::Fencing => " --fencing",
            Self::Resize => " --resize",
            Self::Drbd84 => " --drbd84",
            Self::Kernel9 => " --kernel9",
            Self::Congestion => " --congestion",
            Self::Clusters => " --clusters",
            Self::Roster => " --roster",
            Self::Lifecycle => " --lifecycle",
            Self::Sites => " --sites",
        }
    }
}

/// A cluster and its fate.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed it was made from.
    pub seed: u64,
    /// Nodes.
    pub nodes: Vec<NodeConfig>,
    /// Delays.
    pub speed: Speed,
    /// Start with equal disks rather than with an initial resync.
    pub skip_initial_sync: bool,
    /// Neither quorum nor fencing prevents a split brain, so the runner keeps track of which promotion would cause one.
    pub careful: bool,
    /// The nodes that a manager promotes whenever they see no Primary, and on which it then starts a client.
    pub managed: Vec<usize>,
    /// Fencing decides who may be Primary: whoever is not fenced is promoted at will.
    pub fencing: bool,
    /// The nodes speak as with a peer of DRBD 8.4.
    pub drbd84: bool,
    /// What happens, in order of time.
    pub steps: Vec<Step>,
}

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// Sets the chance of the fencing family apart.
const FENCING: u64 = 0x66_656e_6365;
/// The same for verifies: the rest of a plan does not depend on them.
const VERIFY: u64 = 0x7665_7269_6679;
/// The same for the choice of the node that runs the kernel's DRBD.
const KERNEL9: u64 = 0x6b_6572_6e65_6c39;
/// The same for changes of the activity log.
const LOG: u64 = 0x6c_6f67;
const CONGESTION: u64 = 0x6172_6561_6400_0000;
/// The same for the family that resizes.
const RESIZE: u64 = 0x72_6573_697a;

fn settings(rng: &mut Rng) -> (Vec<NodeConfig>, bool) {
    let count = [2, 2, 2, 3, 3, 3, 3, 3, 4, 5][rng.below(10) as usize];
    let sectors = [1u64 << 11, 2 << 11, 6 << 11, 9 << 11][rng.below(4) as usize];
    let tiebreaker = count >= 3 && rng.chance(25);
    let mut nodes: Vec<NodeConfig> = (0..count).map(|n| NodeConfig::new(NAMES[n], count, sectors)).collect();
    if tiebreaker {
        nodes[rng.below(count as u64) as usize].sectors = 0;
    }
    let quorum = count >= 3;
    let protocol = match rng.below(10) {
        0 => WireProtocol::A,
        1 => WireProtocol::B,
        _ => WireProtocol::C,
    };
    let io_error = rng.chance(50);
    let ping = Duration::from_secs(rng.range(1, 10));
    let timeout = Duration::from_millis(rng.range(20, 60) * 100);
    let integrity = rng.chance(15);
    let rle = rng.chance(70);
    let epoch = if rng.chance(30) { rng.range(20, 60) as u32 } else { 2048 };
    let rate = [250, 4_000, 102_400, 102_400][rng.below(4) as usize];
    let al_extents = if rng.chance(30) { 7 } else { 1237 };
    for node in &mut nodes {
        if quorum {
            node.resource.quorum = QuorumOption::Majority;
        }
        node.resource.on_no_quorum = if io_error { OnNoQuorum::IoError } else { OnNoQuorum::SuspendIo };
        node.resource.twopc_timeout = Duration::from_secs(5);
        node.disk.al_extents = al_extents;
        node.disk.read_balancing =
            if rng.chance(20) { ReadBalancing::RoundRobin } else { ReadBalancing::PreferLocal };
        node.max_peers = count as u32 - 1 + rng.below(2) as u32;
        node.peer_device.rate.resync_rate = rate;
        node.peer_device.rate.max_rate = rate.max(4_000);
        for net in &mut node.net {
            net.protocol = protocol;
            net.ping_int = ping;
            net.timeout = timeout;
            net.use_rle = rle;
            net.max_epoch_size = epoch;
            net.integrity_alg = integrity.then_some(DigestAlg::Crc32c);
            net.verify_alg = Some(DigestAlg::Crc32c);
            net.rr_conflict = RrConflict::Disconnect;
            net.after_sb_0pri = AfterSb::Disconnect;
        }
    }
    (nodes, !quorum)
}

fn op(rng: &mut Rng, n: usize) -> Op {
    let a = rng.below(n as u64) as usize;
    let b = (a + 1 + rng.below(n as u64 - 1) as usize) % n;
    let half = rng.chance(50);
    match rng.below(100) {
        0..=29 => {
            Op::Load { count: rng.range(1, 40) as u32, gap: rng.range(10, 3000) * US, seed: rng.draw() }
        }
        30..=41 => Op::Promote(a),
        42..=46 => Op::Demote(a),
        47..=49 => Op::Cut(a, b),
        50..=51 => Op::CutOneWay(a, b),
        52..=54 => Op::Isolate(a),
        55..=58 => Op::Heal(a, b),
        59..=63 => Op::HealAll,
        64..=66 => Op::Reset(a, b),
        67..=68 => Op::Slow(a, b, rng.below(300) * MS),
        69..=72 => Op::Crash(a),
        73 => Op::CrashAll,
        74..=76 => Op::Kill(a),
        77..=82 => Op::Restart(a),
        83..=84 => Op::Disconnect(a, b, half),
        85..=87 => Op::Connect(a, b),
        88 => Op::Detach(a, half),
        89..=91 => Op::Attach(a),
        92 => Op::Invalidate(a),
        93 => Op::InvalidateRemote(a, b),
        94 => Op::FailDisk(a),
        95 => Op::RepairDisk(a),
        96 => Op::SuspendIo(a),
        97 => Op::ResumeIo(a),
        98 => Op::PauseSync(a, b),
        _ => Op::ResumeSync(a, b),
    }
}

fn fencing_steps(rng: &mut Rng, nodes: usize, protocol: WireProtocol) -> Vec<Step> {
    let count = rng.range(6, 30) as usize;
    let pause = [200 * MS, SECOND, 5 * SECOND, 15 * SECOND][rng.below(4) as usize];
    let mut at = 0;
    let mut steps = vec![Step { at: 0, op: Op::Promote(rng.below(nodes as u64) as usize) }];
    for _ in 0..count {
        let separates = rng.chance(30);
        let o = if separates {
            let a = rng.below(nodes as u64) as usize;
            let b = (a + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
            let half = rng.chance(50);
            match rng.below(8) {
                0 | 1 => Op::Cut(a, b),
                2 => Op::Isolate(a),
                3 => Op::Reset(a, b),
                4 => Op::Disconnect(a, b, half),
                5 => Op::Promote(a),
                6 => Op::Crash(a),
                _ => Op::HealAll,
            }
        } else {
            op(rng, nodes)
        };
        at += rng.range(MS, pause);
        // Early acknowledged writes are on one disk only for a while: its loss is theirs.
        if protocol != WireProtocol::C && matches!(o, Op::FailDisk(_) | Op::Detach(..)) {
            continue;
        }
        steps.push(Step { at, op: o });
        // The front end goes on whatever happens.
        if rng.chance(50) {
            let load =
                Op::Load { count: rng.range(1, 20) as u32, gap: rng.range(10, 3000) * US, seed: rng.draw() };
            steps.push(Step { at: at + rng.below(pause), op: load });
        }
    }
    steps.sort_by_key(|s| s.at);
    steps
}

impl Plan {
    /// The same plan with nodes that leave out these rules, besides those that play a kernel.
    #[must_use]
    pub fn without(mut self, rules: RuleSet) -> Self {
        for node in &mut self.nodes {
            node.without = rules;
        }
        self
    }

    /// The same plan without its later faults: at most so many remain.
    #[must_use]
    pub fn with_faults(mut self, most: usize) -> Self {
        let mut faults = 0;
        self.steps.retain(|s| {
            faults += usize::from(s.op.is_fault());
            !s.op.is_fault() || faults <= most
        });
        self
    }

    /// The plan of a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (nodes, careful) = settings(&mut rng);
        let net = rng.range(20, 500) * US;
        let disk = rng.range(10, 500) * US;
        let speed = Speed {
            net: (net, net * 4),
            disk: (disk, disk * 8),
            meta: (disk, disk * 8),
            spikes: rng.below(6),
        };
        let count = rng.range(4, 30) as usize;
        // Some plans are hectic, some leave time for every timeout.
        let pause = [200 * MS, SECOND, 5 * SECOND][rng.below(3) as usize];
        let calm = rng.chance(15);
        let early = nodes.iter().flat_map(|n| &n.net).any(|n| n.protocol != WireProtocol::C);
        let mut at = 0;
        let mut steps = vec![
            Step { at: 0, op: Op::Promote(rng.below(nodes.len() as u64) as usize) },
            Step { at: 100 * MS, op: Op::Load { count: 20, gap: MS, seed: rng.draw() } },
        ];
        for _ in 0..count {
            at += rng.range(MS, pause);
            let op = op(&mut rng, nodes.len());
            if calm && matches!(op, Op::Crash(_) | Op::CrashAll) {
                continue;
            }
            // Early acknowledged writes are on one disk only for a while: its loss is theirs.
            if early && matches!(op, Op::FailDisk(_) | Op::Detach(..)) {
                continue;
            }
            steps.push(Step { at, op });
        }
        let mut own = Rng::new(seed ^ VERIFY);
        if own.chance(10) {
            for _ in 0..own.range(1, 4) {
                let a = own.below(nodes.len() as u64) as usize;
                let b = (a + 1 + own.below(nodes.len() as u64 - 1) as usize) % nodes.len();
                steps.push(Step { at: own.below(at + SECOND), op: Op::Verify(a, b) });
            }
        }
        let mut own = Rng::new(seed ^ LOG);
        if own.chance(15) {
            for _ in 0..own.range(1, 5) {
                let node = own.below(nodes.len() as u64) as usize;
                let extents = [7, 8, 1237][own.below(3) as usize];
                steps.push(Step { at: own.below(at + SECOND), op: Op::Log(node, extents, own.chance(50)) });
            }
        }
        steps.sort_by_key(|s| s.at);
        let skip_initial_sync = rng.chance(60);
        Self {
            seed,
            nodes,
            speed,
            skip_initial_sync,
            careful,
            managed: Vec::new(),
            fencing: false,
            drbd84: false,
            steps,
        }
    }

    /// The plan of a seed of the family that resizes: a plan like the others with internal metadata, in which devices
    /// grow up to three times, by much or by less than their metadata needs, and somebody asks for the room.
    #[must_use]
    pub fn resize(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed ^ RESIZE);
        let count = plan.nodes.len() as u64;
        for node in &mut plan.nodes {
            node.internal = true;
        }
        let mut sectors = plan.nodes.iter().map(|n| n.sectors).max().unwrap_or(1 << 11);
        let end = plan.steps.last().map_or(0, |s| s.at).max(SECOND);
        for _ in 0..rng.range(1, 4) {
            let at = rng.below(end);
            sectors += [8, 64, 1 << 11, 5 << 11][rng.below(4) as usize];
            let who = if rng.chance(75) { u32::MAX } else { rng.draw() as u32 };
            plan.steps.push(Step { at, op: Op::Grow(who, sectors) });
            for _ in 0..rng.range(1, 3) {
                let at = at + rng.below(SECOND / 2);
                plan.steps.push(Step { at, op: Op::Resize(rng.below(count) as usize, rng.chance(20)) });
                let load = Op::Load { count: 30, gap: 20 * MS, seed: rng.draw() };
                plan.steps.push(Step { at, op: load });
            }
            // A crash in the middle of it.
            if rng.chance(50) {
                let op = if rng.chance(70) { Op::Crash(rng.below(count) as usize) } else { Op::CrashAll };
                plan.steps.push(Step { at: at + rng.below(SECOND / 2), op });
            }
        }
        plan.steps.sort_by_key(|s| s.at);
        plan
    }

    /// The plan of a seed of the family of DRBD 8.4: a plan like the others with its first two nodes.
    #[must_use]
    pub fn drbd84(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let sectors = plan.nodes.iter().map(|n| n.sectors).max().unwrap_or(1 << 11);
        plan.nodes.truncate(2);
        for node in &mut plan.nodes {
            node.net.truncate(2);
            node.sectors = sectors;
            node.resource.quorum = QuorumOption::Off;
        }
        let absent = |n: usize| n > 1;
        plan.steps.retain(|s| match s.op {
            Op::Promote(a)
            | Op::Demote(a)
            | Op::Isolate(a)
            | Op::Crash(a)
            | Op::Kill(a)
            | Op::Restart(a)
            | Op::Detach(a, _)
            | Op::Attach(a)
            | Op::Invalidate(a)
            | Op::FailDisk(a)
            | Op::RepairDisk(a)
            | Op::SuspendIo(a)
            | Op::ResumeIo(a)
            | Op::OtherVolumeFirst(a, _)
            | Op::Log(a, ..) => !absent(a),
            Op::Cut(a, b)
            | Op::CutOneWay(a, b)
            | Op::Heal(a, b)
            | Op::Reset(a, b)
            | Op::Slow(a, b, _)
            | Op::Disconnect(a, b, _)
            | Op::Connect(a, b)
            | Op::InvalidateRemote(a, b)
            | Op::PauseSync(a, b)
            | Op::ResumeSync(a, b)
            | Op::Verify(a, b) => !absent(a) && !absent(b),
            _ => true,
        });
        plan.careful = true;
        plan.drbd84 = true;
        plan
    }

    /// The plan of a seed of the family of the kernel's DRBD 9.2: a plan like the others, in which one node runs that.
    #[must_use]
    pub fn kernel9(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed ^ KERNEL9);
        let kernel = rng.below(plan.nodes.len() as u64) as usize;
        let kernel = &mut plan.nodes[kernel];
        kernel.kernel = true;
        kernel.kernel_18 = rng.chance(30);
        plan
    }

    /// The plan of a seed of the family that pulls ahead: a plan like the others, with protocol A and little that may be on
    /// its way.
    #[must_use]
    pub fn congestion(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed ^ CONGESTION);
        let fill = rng.range(4, 200) as u32;
        for net in plan.nodes.iter_mut().flat_map(|node| &mut node.net) {
            net.protocol = WireProtocol::A;
            net.on_congestion = OnCongestion::PullAhead;
            net.congestion_fill = fill;
        }
        // What waits for another volume also waits to come back from Ahead.
        for step in &mut plan.steps {
            if rng.chance(6) {
                step.op = Op::OtherVolumeFirst(rng.below(plan.nodes.len() as u64) as usize, rng.chance(60));
            }
        }
        plan
    }

    /// The plan of a seed of the family that fences: a plan like the others, but with two or three nodes, with or
    /// without quorum, the option `fencing`, protocol B or C, and more that separates Primary and peers.
    #[must_use]
    pub fn fencing(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed ^ FENCING);
        let count = if rng.chance(65) { 2 } else { 3 };
        let policy = if rng.chance(80) { Fencing::ResourceAndStonith } else { Fencing::ResourceOnly };
        let quorum = if count > 2 && rng.chance(40) { QuorumOption::Majority } else { QuorumOption::Off };
        let protocol = if rng.chance(90) { WireProtocol::C } else { WireProtocol::B };
        let like = plan.nodes[0].clone();
        let sectors = plan.nodes.iter().map(|n| n.sectors).max().unwrap_or(1 << 11);
        plan.nodes = (0..count)
            .map(|n| {
                let mut node = NodeConfig { name: NAMES[n].into(), sectors, ..like.clone() };
                node.net = vec![like.net[0].clone(); count];
                node.max_peers = count as u32 - 1 + (seed % 2) as u32;
                node.resource.quorum = quorum;
                for net in &mut node.net {
                    net.fencing = policy;
                    net.protocol = protocol;
                }
                node
            })
            .collect();
        plan.careful = false;
        plan.fencing = true;
        plan.steps = fencing_steps(&mut rng, count, protocol);
        plan
    }
}
