//! `palisade volume create`.

mod execute;
mod existing;
mod placed;
pub(crate) mod platform;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail};
use palisade_node::degraded::{Join, Newcomer};
use palisade_node::interrupted;
use palisade_node::message::{
    COMPATIBLE_VERSION, Change, DiskRequest, Facts, IntentRecord, PlannedDisk, Task,
};
use palisade_os::clock::unix_millis;
use palisade_os::human;
use palisade_plan::units::Delay;
use palisade_record::volume::{self as entry, Policy};
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Absent, Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::view::{self, lock_holder};
use palisade_remote::{catalog, dry_run, leftovers};
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::is_local;
use palisade_volume::config::layout::{Layout, Member, check_volume_name};
use palisade_volume::config::network::Network;
use palisade_volume::config::size::parse;

use super::placement::{self, Taken};
use super::{degraded, policy};

pub use execute::execute;
pub use existing::Existing;

/// File systems that it can make.
pub const KINDS: [&str; 2] = ["ext4", "xfs"];

/// Create a replicated volume on two or more nodes
///
/// An error is rolled back unless the volume may already hold data. If the command is interrupted (Ctrl-C, a signal,
/// a lost node or a power failure), repeat it to resume, or clean up with 'palisade volume delete'.
/// If the volume exists as described, the command changes nothing and succeeds.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Name of the volume, also used as the resource name
    name: String,
    /// Size of the volume, such as 10G
    #[arg(long, value_parser = parse)]
    size: u64,
    /// Nodes that store the data, named as in 'uname -n'
    #[arg(long, value_delimiter = ',', required_unless_present = "replicas", value_name = "NODE,NODE")]
    on: Vec<String>,
    /// Instead of --on: choose this many members of the group by free space and failure domain, and a tiebreaker
    #[arg(long, value_name = "COUNT", value_parser = policy::replicas_parser(), conflicts_with_all = ["on", "tiebreaker"])]
    pub replicas: Option<usize>,
    /// With --replicas: replace a node that has been lost for this long, or 'never' (default: 30m)
    #[arg(long, value_name = "INTERVAL", conflicts_with = "on")]
    pub rebuild_after: Option<Delay>,
    /// With --replicas: put one on this node, if it can have one
    #[arg(long, value_name = "NODE", conflicts_with = "on")]
    prefer: Option<String>,
    /// Diskless node that decides which side keeps quorum in a network partition
    #[arg(long, value_name = "NODE")]
    tiebreaker: Option<String>,
    /// Pool for the backing disks: a name from /etc/palisade/pools.toml, a volume group, VG/THINPOOL or a ZFS dataset
    #[arg(long)]
    pub pool: Option<String>,
    /// Allow a size above the free space; every pool must be thin, and the volume reads as zeroes
    #[arg(long)]
    pub sparse: bool,
    /// Use only pools whose new disks read as zeroes, so that the volume shows no data of a deleted one
    #[arg(long)]
    pub zeroed: bool,
    /// Replication network, such as 10.0.1.0/24
    #[arg(long)]
    pub network: Option<Network>,
    /// Allow two Primaries at once; use this only for live migration of virtual machines
    #[arg(long, conflicts_with_all = ["mkfs", "mount"])]
    pub live_migration: bool,
    /// Create a file system on the volume
    #[arg(long, value_name = "TYPE", value_parser = KINDS)]
    pub mkfs: Option<String>,
    /// Mount the volume on this empty or new directory: locally, or on the first node if this one is not a member
    #[arg(long, value_name = "DIRECTORY", requires = "mkfs")]
    pub mount: Option<String>,
    /// If some nodes are down, create the volume on the others, and add those nodes when they return; the name must be new
    #[arg(long)]
    pub allow_degraded: bool,
    /// Let the plugin for container engines delete the volume when the last engine removes it; the name must be new
    #[arg(long, hide_short_help = true)]
    for_containers: bool,
    #[command(flatten)]
    pub platform: platform::Options,
    /// On the nodes that were not chosen.
    #[arg(skip)]
    taken: Taken,
    /// A node that placement must not choose.
    #[arg(skip)]
    isolated: Option<String>,
    /// The nodes that are down, and were taken out of `on` and `tiebreaker`.
    #[arg(skip)]
    late: Vec<Newcomer>,
    #[arg(skip)]
    pub uses_tls: bool,
    /// Among several pools, a node chooses the one that gives the disk one of these paths.
    #[arg(skip)]
    pub like: Vec<PathBuf>,
}

impl Args {
    /// A volume without a file system.
    pub fn new(
        name: &str,
        size: u64,
        on: Vec<String>,
        tiebreaker: Option<String>,
        pool: Option<String>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            size,
            on,
            tiebreaker,
            pool,
            replicas: None,
            rebuild_after: None,
            prefer: None,
            platform: platform::Options::default(),
            taken: Taken::default(),
            sparse: false,
            zeroed: false,
            network: None,
            live_migration: false,
            mkfs: None,
            mount: None,
            allow_degraded: false,
            isolated: None,
            late: Vec::new(),
            for_containers: false,
            uses_tls: false,
            like: Vec::new(),
        }
    }

    pub fn nodes(&self) -> BTreeSet<String> {
        self.on.iter().chain(&self.tiebreaker).cloned().collect()
    }

    fn policy(&self) -> Option<Policy> {
        Some(Policy {
            replicas: self.replicas?,
            pool: self.pool.clone(),
            network: self.network.map(|network| format!("{}/{}", network.address, network.bits)),
            rebuild_after: self.rebuild_after.unwrap_or(policy::DEFAULT_DELAY).0,
        })
    }

    /// The same volume on the nodes that are up.
    fn without(&self, absent: &Absent) -> Self {
        let newcomer = |host: &String| {
            let has_disk = self.on.contains(host);
            let pool = self.pool.clone().filter(|_| has_disk);
            Newcomer { host: host.clone(), has_disk, pool, network: self.network, is_async: false }
        };
        Self {
            on: self.on.iter().filter(|host| !absent.contains_key(*host)).cloned().collect(),
            tiebreaker: self.tiebreaker.clone().filter(|host| !absent.contains_key(host)),
            late: absent.keys().map(newcomer).collect(),
            ..self.clone()
        }
    }

    /// The file. Two replicas that wait for a third node use quorum already, because a split brain would lose writes.
    fn text(&self, layout: &Layout) -> Result<String> {
        if self.late.is_empty() || self.on.len() < 2 || layout.members.len() > 2 {
            return Ok(layout.text());
        }
        let quorum =
            [Edit::set("options", "quorum", "majority"), Edit::set("options", "on-no-quorum", "io-error")];
        edit::apply(&layout.name, &layout.text(), &quorum)
    }

    /// The node that creates the file system.
    fn user(&self) -> &str {
        let mut nodes = self.on.iter().chain(&self.tiebreaker);
        nodes.find(|host| is_local(host)).or(self.on.first()).map_or("", String::as_str)
    }

    /// What is wrong with the arguments themselves.
    pub fn errors(&self) -> Errors {
        let mut reasons: Errors = check_volume_name(&self.name).err().into_iter().collect();
        if self.nodes().len() != self.on.len() + self.tiebreaker.iter().count() {
            reasons.push(anyhow!("each node may be specified only once"));
        }
        if self.on.len() < 2 && self.replicas.is_none() {
            reasons
                .push(anyhow!("a volume needs at least two nodes with a disk, for example --on alice,bob"));
        }
        if self.mount.as_ref().is_some_and(|at| !at.starts_with('/')) {
            reasons.push(anyhow!("the mount point must be an absolute path"));
        }
        reasons
    }
}

/// Placement has chosen a node whose replication network has failed.
#[derive(Debug, thiserror::Error)]
#[error("{reasons}")]
struct Isolated {
    node: String,
    reasons: Errors,
}

/// A volume that can be created.
pub struct Plan {
    pub layout: Layout,
    facts: Vec<(String, Facts)>,
    /// No interrupted command has begun it.
    pub is_new: bool,
    policy: Option<Policy>,
    tags: BTreeSet<String>,
}

pub fn run(args: &Args) -> Result<()> {
    args.errors().check()?;
    match create(args).map_err(anyhow::Error::downcast) {
        Err(Ok(Isolated { node, reasons })) => {
            notice(&format!("{node} reaches none of the other chosen nodes; retrying without it"));
            create(&Args { isolated: Some(node), ..args.clone() }).map_err(|why| reasons.and(why).into())
        }
        Err(Err(why)) => Err(why),
        Ok(()) => Ok(()),
    }
}

fn create(args: &Args) -> Result<()> {
    let holder = lock_holder(&format!("create {}", args.name), &args.name);
    let (nodes, reasons, args) = if let Some(policy) = args.policy() {
        let (nodes, chosen) = placed::choose(args, &policy, &holder)?;
        (nodes, Errors::default(), chosen)
    } else if args.allow_degraded {
        let (nodes, absent) = Nodes::available(&args.nodes(), &holder)?;
        let reduced = args.without(&absent);
        degraded::check(args.nodes().len(), reduced.on.len(), &absent)?;
        absent.iter().for_each(|(node, reason)| notice(&format!("{node} is unreachable ({reason})")));
        (nodes, Errors::default(), reduced)
    } else {
        let (nodes, reasons) = Nodes::reach(&args.nodes(), &holder);
        (nodes, reasons, args.clone())
    };
    let args = &args;
    leftovers::check(&nodes, &args.name)?;
    // Proxmox VE, which always passes --allow-degraded, and container engines treat the result as empty and as theirs to delete.
    let must_be_new = args.allow_degraded || args.for_containers;
    if !must_be_new && let Some(existing) = Existing::find(&nodes, args)? {
        reasons.check()?;
        existing.check(&nodes, args)?;
        outln!("{}: already exists as /dev/drbd{}; nothing was changed", args.name, existing.layout.minor);
        return Ok(());
    }
    let plan = plan(&nodes, args, reasons)?;
    dry_run::stop(|| describe(args, &plan.layout))?;
    claim(&nodes, &plan)?;
    placed::release_others(&nodes);
    // First, so that no interruption leaves a volume that lacks a node for good.
    let identity = catalog::entry(&plan.layout).identity;
    let join = |late: &Newcomer| Join {
        volume: args.name.clone(),
        newcomer: late.clone(),
        identity: identity.clone(),
    };
    let joins = args.late.iter().map(join);
    degraded::postpone(&nodes, joins.collect())?;
    let unlock = || {
        placed::release_chosen(&nodes, &plan);
        Ok(false)
    };
    let assume_clean = plan
        .execute_with(&nodes, args, None, &unlock)
        .inspect_err(|_| drop(degraded::cancel_if_void(&nodes, &args.name)))?;
    report(args, &plan.layout, assume_clean);
    Ok(())
}

/// Runs all checks of a new volume, and changes nothing.
pub fn rehearse(args: &Args, holder: &Holder) -> Result<()> {
    let (nodes, args) = match args.policy() {
        Some(policy) => placed::choose(args, &policy, holder)?,
        None => (Nodes::connect(&args.nodes(), holder)?, args.clone()),
    };
    plan(&nodes, &args, Errors::default()).map(drop)
}

/// Runs all checks, and changes nothing. It fails with its own errors and the earlier `reasons`, all at once.
pub fn plan(nodes: &Nodes, args: &Args, mut reasons: Errors) -> Result<Plan> {
    let facts = inspect_nodes(nodes, args, &mut reasons)?;
    let begun = facts.iter().find_map(|(node, facts)| Some((node, facts.unfinished.clone()?)));
    let is_new = begun.is_none();
    if let (Some(kind), Ok(user)) = (&args.mkfs, nodes.get(args.user())) {
        let check =
            Task::CheckFilesystem { name: args.name.clone(), kind: kind.clone(), at: args.mount.clone() };
        reasons.extend(user.request::<()>(&check).err());
    }
    let fenceable =
        |hosts| placement::check_fenceable(&args.name, hosts, facts.iter().map(|(_, facts)| facts));
    let (present, late) = (args.nodes(), BTreeSet::from_iter(args.late.iter().map(|late| late.host.clone())));
    let all = &present | &late;
    reasons.ok(fenceable(&present).or_else(|_| {
        fenceable(&all)?;
        bail!(
            "this cluster uses fence_palisade, which cannot fence '{}' without {}; name other nodes, or wait until all are up",
            args.name,
            listed(&late)
        )
    }));
    let layout = match begun {
        Some((node, begun)) => resumed(args, node, begun).and_then(|layout| {
            let mut conflicts = placement::taken_since(&facts);
            conflicts.ok(view::check_same_volume(&layout, &facts));
            let is_dirty =
                |(_, facts): &(String, Facts)| matches!(&facts.disk, Some(Ok(disk)) if !disk.is_zeroed);
            if args.sparse && facts.iter().any(is_dirty) {
                conflicts.push(anyhow!("the interrupted command did not use --sparse; repeat it as it was"));
            }
            conflicts.check()?;
            Ok(layout)
        }),
        None => new_layout(args, &facts),
    };
    let layout = match layout {
        Ok(layout) => reasons.check().map(|()| layout)?,
        Err(why) => bail!(reasons.and(why)),
    };
    if is_new {
        check_ports(nodes, &layout, args.replicas.is_some())?;
    }
    Ok(Plan { layout, facts, is_new, policy: args.policy(), tags: args.platform.tags() })
}

/// Claims the name, before anything is stored under it.
pub fn claim(nodes: &Nodes, plan: &Plan) -> Result<()> {
    let mut parties = Parties::of_volume(&plan.layout);
    if let Some(update) = parties.volume.as_mut().filter(|_| plan.is_new) {
        update.edit = entry::Edit::Create(entry::Volume {
            policy: plan.policy.clone(),
            tags: plan.tags.clone(),
            ..catalog::entry(&plan.layout)
        });
        // Placement has found the name on none of the members that are up.
        update.among.extend(plan.policy.iter().flat_map(|_| nodes.all().names()));
    }
    nodes.claim(Some(&plan.layout.name), &parties)?;
    if plan.is_new { degraded::cancel(nodes, &plan.layout.name) } else { Ok(()) }
}

/// Fails if two nodes cannot reach each other's port in either direction. One direction is enough for a connection.
fn check_ports(nodes: &Nodes, layout: &Layout, is_placed: bool) -> Result<()> {
    let others = |node: &Node| {
        layout.members.iter().filter(|member| member.host != node.name).map(Member::endpoint).collect()
    };
    nodes.each::<()>(|node| Some(Task::Listen(Some(layout.member(&node.name)?.endpoint()))))?;
    let failed: Vec<(String, Vec<(SocketAddr, String)>)> =
        nodes.each(|node| Some(Task::ProbePorts(others(node))))?;
    nodes.each::<()>(|_| Some(Task::Listen(None)))?;
    let error = |from: &Member, to: &Member| {
        let (_, errors) = failed.iter().find(|(node, _)| *node == from.host)?;
        errors.iter().find(|(at, _)| *at == to.endpoint()).map(|(_, error)| error)
    };
    let mut reasons = Errors::default();
    for from in &layout.members {
        for to in layout.members.iter().filter(|to| to.id > from.id) {
            if let (Some(error), Some(_)) = (error(from, to), error(to, from)) {
                reasons.push(anyhow!(
                    "{}: cannot connect to {} at {} ({error}); is a firewall blocking TCP port {}?",
                    from.host,
                    to.host,
                    to.address,
                    to.port
                ));
            }
        }
    }
    let is_isolated = |one: &&Member| {
        let mut others = layout.members.iter().filter(|other| other.id != one.id);
        others.all(|other| error(one, other).and(error(other, one)).is_some())
    };
    match layout.members.iter().filter(is_isolated).collect::<Vec<_>>()[..] {
        [member] if is_placed => Err(Isolated { node: member.host.clone(), reasons }.into()),
        _ => reasons.check(),
    }
}

/// Asks all nodes; they answer in the order in which they were named.
fn inspect_nodes(nodes: &Nodes, args: &Args, reasons: &mut Errors) -> Result<Vec<(String, Facts)>> {
    let asked = unix_millis();
    let answers = nodes.each(|node| {
        let disk = args.on.contains(&node.name).then(|| DiskRequest {
            pool: args.pool.clone(),
            like: args.like.clone(),
            former: None,
        });
        Some(Task::Inspect { name: args.name.clone(), disk })
    })?;
    let position = |name: &String| args.on.iter().position(|other| other == name).unwrap_or(usize::MAX);
    let mut answers: Vec<(String, Facts)> = answers;
    answers.sort_by_key(|(name, _)| position(name));
    let asked = asked..unix_millis();
    let version = COMPATIBLE_VERSION;
    for (name, facts) in &answers {
        reasons.ok(placement::node_errors(name, facts, version, asked.clone()).check());
    }
    Ok(answers)
}

/// What an interrupted command has begun, if this one wants the same.
fn resumed(args: &Args, node: &str, begun: IntentRecord) -> Result<Layout> {
    let layout = &begun.layout;
    let same = |(member, name): (&Member, &String)| member.host == *name;
    let names = args.on.iter().chain(&args.tiebreaker);
    let is_same = begun.change == Change::Create
        && layout.bytes == args.size
        && layout.members.len() == args.on.len() + args.tiebreaker.iter().count()
        && layout.members.iter().zip(names).all(same);
    if is_same {
        notice(&format!("{}: resuming the interrupted operation", layout.name));
        return Ok(begun.layout);
    }
    Err(interrupted::refusal(node, &begun))
}

fn new_layout(args: &Args, facts: &[(String, Facts)]) -> Result<Layout> {
    let mut reasons = Errors::default();
    let mut disks = Vec::new();

    for (name, facts) in facts {
        if facts.volume.is_some() {
            reasons.push(anyhow!("{name}: resource '{}' already exists", args.name));
        }
        disks.push(if args.on.contains(name) && facts.volume.is_none() {
            reasons.ok(planned_disk(args, name, facts)).map(|planned| planned.disk.path())
        } else {
            None
        });
    }
    // A node learns its address from the others. The caller reports those that are unreachable.
    if facts.len() < 2 && args.late.is_empty() {
        return Err(reasons.into());
    }
    let own = match (facts, args.late.first(), args.network) {
        ([(only, _)], Some(late), None) if is_local(only) => degraded::own_address(&late.host),
        _ => None,
    };
    let addresses = own.map_or_else(|| placement::addresses(facts, args.network), |own| Ok(vec![own]));
    let addresses = reasons.ok(addresses).unwrap_or_default();
    let mut taken = args.taken.clone();
    taken.add(facts.iter().map(|(_, facts)| facts));
    taken.share(&args.nodes(), &args.late.iter().map(|late| late.host.clone()).collect());
    // So that any member of the group can get any volume later.
    for other in catalog::known()
        .iter()
        .filter(|other| other.name != args.name && other.nodes.is_disjoint(&args.nodes()))
    {
        taken.minors.insert(other.minor);
        taken.ports.insert(other.port);
    }
    let numbers = reasons.ok(taken.next()).unwrap_or_default();
    reasons.check()?;
    let nodes = facts.iter().zip(disks).zip(addresses).zip(0..);
    let members = nodes.map(|((((name, _), disk), address), id)| Member {
        is_async: false,
        host: name.clone(),
        id,
        address,
        port: numbers.1,
        disk,
    });
    let secret = palisade_os::random_hex()?;
    let (name, bytes, minor) = (args.name.clone(), args.size, numbers.0);
    let layout = Layout {
        name,
        bytes,
        migrates: args.live_migration,
        for_containers: args.for_containers,
        minor,
        secret,
        members: members.collect(),
    };
    // A file with a mistake would stop every command on these nodes.
    edit::read(&layout.name, &layout.text()).context("a pool or node name is not valid in drbd.conf")?;
    Ok(layout)
}

/// The plan, for a dry run.
pub fn describe(args: &Args, Layout { name, bytes, minor, members, .. }: &Layout) -> Vec<String> {
    let mut lines =
        vec![format!("{name}: would be created with {}, as /dev/drbd{minor}", human::size(*bytes))];
    for member in members {
        let disk = member.disk.as_ref().map_or("no disk".into(), |path| path.to_string_lossy());
        lines.push(format!("{}: would use {disk} and {}", member.host, member.endpoint()));
    }
    lines.extend(args.late.iter().map(|late| format!("{}: would be added when it returns", late.host)));
    lines.extend(args.mkfs.iter().map(|kind| format!("{name}: would be formatted with {kind}")));
    lines.extend(args.mount.iter().map(|at| format!("{name}: would be mounted on {} at {at}", args.user())));
    lines
}

fn report(args: &Args, layout: &Layout, assume_clean: bool) {
    let replicas: Vec<&str> = layout.replicas().map(|member| member.host.as_str()).collect();
    let Layout { name, minor, bytes, .. } = layout;
    outln!("{name}: {} on {}, /dev/drbd{minor} on each node", human::size(*bytes), replicas.join(" and "));
    if let Some(node) = args.tiebreaker.as_ref().filter(|_| args.replicas.is_some()) {
        outln!("{name}: {node} is the tiebreaker");
    }
    if let Some(at) = &args.mount {
        outln!("{name}: mounted on {} at {at}", args.user());
    }
    if !assume_clean && replicas.len() > 1 {
        notice("Initial sync is running. You can already use the volume.");
    }
    for late in &args.late {
        notice(&format!("{}: is added to {name} when it is reachable again", late.host));
    }
    if replicas.len() == 1 {
        notice("Until then, the volume has only one copy.");
    }
    if layout.members.len() + args.late.len() == 2 {
        notice(
            "With two nodes, a network partition can cause a split brain. Use --tiebreaker with a third \
             node to prevent that.",
        );
    }
}

/// The disk that a node would get, if its pool suits the arguments.
fn planned_disk<'f>(args: &Args, node: &str, facts: &'f Facts) -> Result<&'f PlannedDisk> {
    let place = if args.sparse { placement::thin_disk } else { placement::disk };
    let planned = place(node, facts, args.size)?;
    if args.zeroed {
        placement::check_zeroed(node, planned)?;
    }
    Ok(planned)
}
