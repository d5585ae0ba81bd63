//! The family of the clusters that people run: protocol C, protected by quorum or fencing, under a manager that promotes
//! whenever it can. Faults overlap, and each is repaired some time later.

use super::{Damage, DiskOp, NAMES, Op, Outage, Plan, Step};
use crate::bypass::Bypass;
use crate::node::NodeConfig;
use crate::rng::Rng;
use crate::world::{MS, SECOND, US};
use palisade_core::config::{Fencing, OnSuspendedPrimaryOutdated, QuorumOption, RateConfig, ReadBalancing};
use palisade_wire::enums::WireProtocol;

/// Keeps this family's random numbers apart from those of the plan that it is derived from.
const CLUSTERS: u64 = 0x636c_7573_7465_7273;
const ROSTER: u64 = 0x726f_7374_6572;
const SCRUB: u64 = 0x73_6372_7562;
/// The smallest activity log.
const SMALL_LOG: u16 = 7;
/// Sectors of a disk with more extents of 4 MiB than that log holds.
const LARGE_DISK: u64 = 10 << 13;
const SMALL_DISK: u64 = 1 << 11;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    TwoAndTiebreaker,
    ThreeReplicas,
    TwoWithFencing,
    /// With a quorum too.
    ThreeWithFencing,
    ThreeAndClient,
    FourAndTiebreaker,
}

impl Layout {
    fn fences(self) -> bool {
        matches!(self, Self::TwoWithFencing | Self::ThreeWithFencing)
    }
}

impl Plan {
    /// The plan of a seed of this family.
    #[must_use]
    pub fn clusters(seed: u64) -> Self {
        let layouts = [Layout::TwoAndTiebreaker, Layout::ThreeReplicas, Layout::TwoWithFencing];
        Self::cluster(seed, layouts[(seed % 3) as usize])
    }

    /// The plan of a seed of this family whose nodes offer the roster.
    #[must_use]
    pub fn roster(seed: u64) -> Self {
        let layout = match seed % 12 {
            0..=2 => Layout::TwoAndTiebreaker,
            3..=5 => Layout::ThreeReplicas,
            6..=8 => Layout::TwoWithFencing,
            9 => Layout::ThreeWithFencing,
            10 => Layout::ThreeAndClient,
            _ => Layout::FourAndTiebreaker,
        };
        let mut plan = Self::cluster(seed, layout).with_roster();
        let mut rng = Rng::new(seed ^ ROSTER);
        let end = plan.steps.last().map_or(SECOND, |step| step.at);
        for _ in 0..rng.below(5) {
            let mut at = rng.range(SECOND, end + SECOND);
            for op in routine(&mut rng, &plan.nodes) {
                plan.steps.push(Step { at, op });
                at += rng.range(MS, end / 3 + 2 * MS);
            }
        }
        if rng.chance(40) && !plan.steps.iter().any(|step| forgets(step.op)) {
            let n = rng.below(plan.nodes.len() as u64) as usize;
            let (copied, restored) = (rng.range(MS, end), rng.range(end / 2, end + SECOND));
            plan.steps.push(Step { at: copied, op: Op::Disk(n, 0, DiskOp::Copy) });
            let ops = [Op::Crash(n), Op::Disk(n, 0, DiskOp::Restore), Op::Restart(n)];
            plan.steps.extend((restored..).zip(ops).map(|(at, op)| Step { at, op }));
        }
        // A fence handler's constraint may ban every node but the absent one.
        if !layout.fences() && rng.chance(50) {
            // Often too soon after another fault for any node to have noticed that.
            let faults: Vec<u64> = plan.steps.iter().filter(|s| s.op.is_fault()).map(|s| s.at).collect();
            let spread = [5 * MS, SECOND][rng.below(2) as usize];
            let near = faults.get(rng.below(faults.len() as u64) as usize).unwrap_or(&end);
            let at = near.saturating_sub(spread) + rng.below(2 * spread);
            plan.steps.push(Step { at, op: Op::Outage(outage(&mut rng, &plan.nodes)) });
        }
        plan.steps.sort_by_key(|step| step.at);
        plan
    }

    /// One more fault of this family, and what repairs it.
    pub(crate) fn random_fault(&self, rng: &mut Rng) -> Vec<Op> {
        let has_roster = self.nodes.iter().all(|node| node.roster);
        let mut ops =
            if has_roster && rng.chance(20) { routine(rng, &self.nodes) } else { fault(rng, &self.nodes) };
        if self.steps.iter().any(|step| matches!(step.op, Op::Disk(_, _, DiskOp::Restore))) {
            ops.retain(|op| !forgets(*op));
        }
        ops
    }

    /// The same plan with nodes that offer the roster.
    #[must_use]
    pub fn with_roster(mut self) -> Self {
        self.nodes.iter_mut().for_each(|node| node.roster = true);
        self
    }

    /// The same plan with scrubs, read errors and more writes.
    #[must_use]
    pub fn with_scrub(mut self) -> Self {
        self.nodes.iter_mut().for_each(|node| node.scrub = true);
        // A write has to meet a repair within a few milliseconds.
        let (mut rng, end) = (Rng::new(self.seed ^ SCRUB), self.steps.last().map_or(SECOND, |step| step.at));
        for _ in 0..3 {
            let op = Op::Load { count: 150, gap: rng.range(MS, 12 * MS), seed: rng.draw() };
            self.steps.push(Step { at: rng.below(end + 1), op });
        }
        self.steps.sort_by_key(|step| step.at);
        self
    }

    fn cluster(seed: u64, layout: Layout) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed ^ CLUSTERS);
        plan.nodes = nodes(&mut rng, layout, &plan.nodes[0]);
        let mounts_anywhere = rng.chance(50);
        plan.managed =
            (0..plan.nodes.len()).filter(|n| mounts_anywhere || plan.nodes[*n].sectors > 0).collect();
        plan.skip_initial_sync = true;
        plan.careful = false;
        plan.fencing = layout.fences();
        plan.steps = steps(&mut rng, &plan.nodes);
        if seed / 12 % 2 == 1 {
            for node in &mut plan.nodes {
                (node.bypass, node.disk.read_balancing) = (Bypass::WhileGranted, ReadBalancing::PreferLocal);
            }
        }
        // Not more, because faults rarely overlap with a resync at the automatic pace.
        if seed.is_multiple_of(5) {
            plan.nodes.iter_mut().for_each(|node| node.peer_device.rate = RateConfig::default());
        }
        plan
    }
}

/// A node that loses its record forgets what it has witnessed, and could not detect a restored peer.
fn forgets(op: Op) -> bool {
    matches!(op, Op::Disk(_, _, DiskOp::Replace | DiskOp::LoseRecord))
}

/// Timeouts and the like are those of `like`.
fn nodes(rng: &mut Rng, layout: Layout, like: &NodeConfig) -> Vec<NodeConfig> {
    let fencing = layout.fences();
    let count = match layout {
        Layout::TwoWithFencing => 2,
        Layout::TwoAndTiebreaker | Layout::ThreeReplicas | Layout::ThreeWithFencing => 3,
        Layout::ThreeAndClient => 4,
        Layout::FourAndTiebreaker => 5,
    };
    let mut node = like.clone();
    node.sectors = SMALL_DISK;
    if rng.chance(15) {
        (node.sectors, node.disk.al_extents) = (LARGE_DISK, SMALL_LOG);
    }
    node.volumes = if rng.chance(25) { 2 } else { 1 };
    node.max_peers = if rng.chance(50) { count as u32 - 1 } else { 7 };
    node.resource.quorum = if count == 2 { QuorumOption::Off } else { QuorumOption::Majority };
    if rng.chance(50) {
        node.resource.on_suspended_primary_outdated = OnSuspendedPrimaryOutdated::ForceSecondary;
    }
    let rate = &mut node.peer_device.rate;
    rate.resync_rate = rate.resync_rate.max(4_000);
    let mut net = like.net[0].clone();
    net.protocol = WireProtocol::C;
    net.fencing = if fencing { Fencing::ResourceAndStonith } else { Fencing::DontCare };
    node.net = vec![net; count];
    let mut nodes: Vec<_> =
        NAMES[..count].iter().map(|name| NodeConfig { name: (*name).into(), ..node.clone() }).collect();
    if !fencing && layout != Layout::ThreeReplicas {
        nodes[rng.below(count as u64) as usize].sectors = 0;
    }
    nodes
}

fn steps(rng: &mut Rng, nodes: &[NodeConfig]) -> Vec<Step> {
    // From faults within one resync to faults that outlast every timeout.
    let pace = [300 * MS, 3 * SECOND, 12 * SECOND][rng.below(3) as usize];
    let mut steps = Vec::new();
    let mut at = SECOND;
    for _ in 0..rng.range(2, 10) {
        at += rng.range(MS, pace);
        // Requests are in flight when the fault hits.
        let load =
            Op::Load { count: rng.range(5, 40) as u32, gap: rng.range(10, 3000) * US, seed: rng.draw() };
        steps.push(Step { at: at - rng.below(10 * MS), op: load });
        let mut next = at;
        for op in fault(rng, nodes) {
            steps.push(Step { at: next, op });
            next += rng.range(MS, pace);
        }
    }
    steps.sort_by_key(|step| step.at);
    steps
}

/// Two different nodes, and one of them that has a disk.
fn victims(rng: &mut Rng, nodes: &[NodeConfig]) -> (usize, usize, usize) {
    let count = nodes.len() as u64;
    let a = rng.below(count) as usize;
    let b = (a + 1 + rng.below(count - 1) as usize) % nodes.len();
    (a, b, if nodes[a].sectors > 0 { a } else { b })
}

fn outage(rng: &mut Rng, nodes: &[NodeConfig]) -> Outage {
    let (a, b, replica) = victims(rng, nodes);
    [Outage::Node(a), Outage::Link(a, b), Outage::Disks(replica)][rng.below(3) as usize]
}

/// A fault, and what repairs it.
fn fault(rng: &mut Rng, nodes: &[NodeConfig]) -> Vec<Op> {
    let (a, b, replica) = victims(rng, nodes);
    let volume = rng.below(nodes[a].volumes.into()) as u16;
    let disk = |op| Op::Disk(replica, volume, op);
    let failure = |op| vec![disk(op), disk(DiskOp::Repair), disk(DiskOp::Attach)];
    match rng.below(100) {
        0..=11 => vec![Op::Cut(a, b), Op::Heal(a, b)],
        12..=13 => vec![Op::CutOneWay(a, b), Op::Heal(a, b)],
        14..=25 => vec![Op::Isolate(a), Op::HealAll],
        26..=28 => vec![Op::Reset(a, b)],
        29..=30 => vec![Op::Slow(a, b, rng.below(300) * MS), Op::Slow(a, b, 0)],
        31..=42 => vec![Op::Crash(a), Op::Restart(a)],
        43..=48 => vec![Op::Kill(a), Op::Restart(a)],
        49..=50 => [Op::CrashAll].into_iter().chain((0..nodes.len()).map(Op::Restart)).collect(),
        51..=55 => vec![Op::Demote(a)],
        56..=63 => vec![disk(DiskOp::Detach), disk(DiskOp::Attach)],
        64..=66 => vec![disk(DiskOp::ForceDetach), disk(DiskOp::Attach)],
        67..=74 => failure(DiskOp::FailData),
        75..=78 => failure(DiskOp::FailFlushes),
        79..=82 => failure(DiskOp::FailMetadata),
        83..=87 => {
            let attach = (0..nodes[a].volumes).map(|v| Op::Disk(replica, v, DiskOp::Attach));
            [Op::Crash(replica), Op::RestartWithoutDisks(replica)].into_iter().chain(attach).collect()
        }
        88..=91 => vec![disk(DiskOp::FailData), disk(DiskOp::Replace), disk(DiskOp::Attach)],
        _ => vec![Op::OpenReader(a), Op::CloseReader(a)],
    }
}

/// What an administrator may do without giving up the guarantee, or a fault of the records; and what undoes it.
fn routine(rng: &mut Rng, nodes: &[NodeConfig]) -> Vec<Op> {
    let count = nodes.len() as u64;
    let a = rng.below(count) as usize;
    let b = (a + 1 + rng.below(count - 1) as usize) % nodes.len();
    let volume = rng.below(nodes[a].volumes.into()) as u16;
    let disk = |op| Op::Disk(a, volume, op);
    match rng.below(140) {
        0..=29 => vec![Op::Disconnect(a, b, rng.chance(30)), Op::Connect(a, b)],
        30..=39 => vec![Op::PauseSync(a, b), Op::ResumeSync(a, b)],
        40..=49 => vec![Op::SuspendIo(a), Op::ResumeIo(a)],
        50..=59 => vec![Op::Verify(a, b)],
        60..=69 => vec![disk(DiskOp::FailMetadata), disk(DiskOp::Repair), disk(DiskOp::Attach)],
        70..=79 => vec![Op::Crash(a), disk(DiskOp::LoseRecord), Op::Restart(a)],
        80..=89 => vec![disk(DiskOp::SlowMetadata), disk(DiskOp::Repair)],
        90..=99 => vec![Op::Demote(a), Op::OpenReader(b), Op::CloseReader(b)],
        100..=109 => vec![disk(DiskOp::FailStateFile), disk(DiskOp::Repair)],
        _ => {
            let damage = [Damage::Bitmap, Damage::Log, Damage::Superblock][rng.below(3) as usize];
            vec![Op::Crash(a), disk(DiskOp::Damage(damage)), Op::Restart(a)]
        }
    }
}
