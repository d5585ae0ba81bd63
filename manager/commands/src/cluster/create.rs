//! `palisade cluster create`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use palisade_node::cib::{self, is_fence_device, primitives};
use palisade_node::cluster::corosync::{self, Conf};
use palisade_node::cluster::{self as local, settings, watchdog};
use palisade_node::example::cluster::Cluster;
use palisade_pacemaker::cib::Cib;
use palisade_remote::dry_run;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::Nodes;
use palisade_remote::operation::Holder;
use palisade_remote::pacemaker::Pacemaker;
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::network::Network;

use super::fencing::{self, Devices, Method};
use super::join::{self, LINKS_MAX, Server};
use super::on;

const NAME: &str = "palisade";

/// Keeps a failover within 5 s. It is what Corosync gave three nodes before release 3.1.
const TOKEN_MS: u32 = 1650;

/// As `corosync-keygen` creates it.
const KEY_BYTES: usize = 256;

const PROPERTIES: [(&str, &str); 3] = [
    // Lets the updates about a lost node reach the CIB. A controller that finds them pending sleeps for a whole second.
    ("transition-delay", "100ms"),
    // A busy server would otherwise run one action at a time. These are short, and mostly wait.
    ("load-threshold", "10000%"),
    ("node-action-limit", "32"),
];

const FENCING_TIMEOUT: Duration = Duration::from_secs(60);

/// Create a Pacemaker cluster with fencing, or complete one that exists
///
/// Checks all nodes before it changes any. Three or more nodes are fenced by fence_palisade unless you choose another
/// method; two nodes need --fence-devices. If the command loses its terminal, the manager finishes it.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// All nodes, named as in 'uname -n'
    #[arg(required = true, value_delimiter = ',', value_name = "NODE")]
    nodes: Vec<String>,
    /// Name of the cluster (default: palisade)
    #[arg(long)]
    name: Option<String>,
    /// Network for Corosync, such as 10.0.0.0/24; repeat it for redundant links (default: the one over which the nodes reach each other)
    #[arg(long)]
    network: Vec<Network>,
    /// Milliseconds of silence after which a node is lost; a failover takes a little over twice that (default: 1650)
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(500..=30_000))]
    token: Option<u32>,
    /// Fence with the devices in this TOML file, such as IPMI
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    fence_devices: Option<PathBuf>,
    /// Fence with sbd and a watchdog, which resets a node that has lost quorum
    #[arg(long, value_name = "DEVICE", num_args = 0..=1, require_equals = true, default_missing_value = "/dev/watchdog",
          conflicts_with = "fence_devices")]
    watchdog: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let members: BTreeSet<String> = args.nodes.iter().cloned().collect();
    let method = check_arguments(args, &members)?;
    let (nodes, mut reasons) = Nodes::reach(&members, &Holder::new("cluster create"));
    let servers = join::inspect(&nodes, &mut reasons);
    let existing = servers.iter().find(|server| server.conf.is_some());
    let method = reasons.ok(choose_fencing(method, &servers)).flatten();
    let conf = match existing {
        Some(_) => reasons.ok(adopted(args, &members, &servers)),
        // A node learns its address from the others. Those that are unreachable have been reported.
        None if servers.len() < 2 => None,
        None => reasons.ok(join::addresses(&servers, &args.network).and_then(|nodes| {
            Conf::new(args.name.as_deref().unwrap_or(NAME), args.token.unwrap_or(TOKEN_MS), &nodes)
        })),
    };
    // The claim supersedes an interrupted job, so it follows the checks. That of the fence agent needs no ssh after it.
    if reasons.is_empty() && !dry_run::is_enabled() {
        nodes.claim(None, &Parties::of_cluster(&nodes))?;
    }
    if let Some(method) = &method {
        reasons.ok(method.check(&nodes, &members, &members));
    }
    let Some(conf) = conf else { bail!(reasons) };
    reasons.ok(join::check_ports(&nodes, &servers, &conf));
    reasons.check()?;

    let verb = if existing.is_some() { "completed" } else { "created" };
    dry_run::stop(|| {
        [format!("cluster '{}' would be {verb} with this corosync.conf:", conf.name()), conf.text()]
    })?;
    let key = match existing {
        Some(server) => server.facts.key.clone(),
        None => Some(palisade_os::random_bytes::<KEY_BYTES>()?.to_vec()),
    };
    if existing.is_some() {
        notice(&format!("adopting the existing cluster '{}'", conf.name()));
    }
    join::configure(&nodes, &servers, &conf, key)?;
    if let Some(Method::Watchdog(device)) = &method {
        on(&nodes, |_| true, local::Task::EnableWatchdog(device.clone()))?;
    }
    let pacemaker = Pacemaker(nodes.sessions.first().context("no node was named")?);
    join::start(&nodes, pacemaker, &conf)?;
    finish_first_start(pacemaker)?;
    if let Some(method) = &method {
        notice(&format!("setting up fencing with {}", method.describe()));
        let timeouts = servers.iter().filter_map(|server| server.facts.watchdog_timeout_s);
        pacemaker
            .load(&method.configuration(&members, timeouts.fold(watchdog::DEFAULT_TIMEOUT_S, u32::max)))?;
    }
    let cib = pacemaker.cib()?;
    wait_for_devices(pacemaker, &cib)?;
    outln!("{}: {} are online, fenced by {}", conf.name(), listed(&members), fencing_of(&cib));
    Ok(())
}

/// Returns the fencing method that was asked for, if any.
fn check_arguments(args: &Args, members: &BTreeSet<String>) -> Result<Option<Method>> {
    let mut reasons = Errors::default();
    if members.len() != args.nodes.len() {
        reasons.push(anyhow!("each node may be specified only once"));
    } else if members.len() < 2 {
        reasons.push(anyhow!("a cluster needs at least two nodes, for example: alice bob charlie"));
    }
    if args.network.len() > LINKS_MAX {
        reasons.push(anyhow!("Corosync supports at most {LINKS_MAX} networks"));
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    if let Some(name) =
        args.name.as_ref().filter(|name| !(1..=32).contains(&name.len()) || !name.chars().all(is_allowed))
    {
        reasons.push(anyhow!(
            "invalid cluster name '{}': use up to 32 letters, digits, '_' and '-'",
            name.escape_debug()
        ));
    }
    if args
        .watchdog
        .as_ref()
        .is_some_and(|device| !device.starts_with("/dev/") || device.contains(char::is_control))
    {
        reasons.push(anyhow!("the watchdog must be a device, such as /dev/watchdog"));
    }
    let devices = args.fence_devices.as_deref().and_then(|path| reasons.ok(Devices::read(path)));
    reasons.check()?;
    Ok(devices.map(Method::Devices).or(args.watchdog.clone().map(Method::Watchdog)))
}

/// The method to set up; `None` if the cluster has one already.
fn choose_fencing(wanted: Option<Method>, servers: &[Server]) -> Result<Option<Method>> {
    let cib = join::newest_cib(servers);
    if let Some(why) = cib.and_then(settings::ignores_quorum) {
        bail!(why);
    }
    if let Some(cib) = cib.filter(|cib| fencing::has_any(cib)) {
        if wanted.is_some_and(|wanted| !wanted.is_in(cib)) {
            bail!("the cluster is already fenced by {}; change that with pcs or crmsh", fencing_of(cib));
        }
        if !cib.switch("stonith-enabled") {
            bail!(
                "the cluster has fence devices, but fencing is disabled; test them, then run 'crm_attribute -n stonith-enabled -v true'"
            );
        }
        return Ok(None);
    }
    let method = wanted.unwrap_or(Method::Palisade);
    let resources: Vec<&str> = cib.into_iter().flat_map(primitives).filter_map(|one| one.id()).collect();
    let lacks_sbd = |server: &&Server| {
        server.conf.is_some() && server.facts.is_running && server.facts.watchdog.is_none()
    };
    match (&method, servers.iter().find(lacks_sbd)) {
        (Method::Palisade, _) if !resources.is_empty() => bail!(
            "the cluster has resources ({}) and no fencing. fence_palisade protects only replicated volumes, and adding it \
             restarts all resources; to add it anyway, load 'palisade config example fence-palisade'. Or use --fence-devices",
            listed(resources)
        ),
        (Method::Watchdog(_), Some(server)) => {
            bail!(
                "{}: sbd can only start with the cluster; run 'systemctl stop corosync' on every node first",
                server.name
            )
        }
        _ => Ok(Some(method)),
    }
}

/// The configuration that some of the nodes have, if it is the one that was asked for.
fn adopted(args: &Args, members: &BTreeSet<String>, servers: &[Server]) -> Result<Conf> {
    let confs: Vec<(&Server, &Conf)> =
        servers.iter().filter_map(|server| Some((server, server.conf.as_ref()?))).collect();
    let (first, conf) = *confs.first().context("no node is in a cluster")?;
    let mut reasons = Errors::default();
    for (Server { name, facts, .. }, theirs) in &confs {
        if theirs.node_names() != *members {
            reasons.push(anyhow!(
                "{name}: is in cluster '{}' with the nodes {}; name exactly those, or use 'palisade node add'",
                theirs.name(),
                listed(theirs.node_names())
            ));
        } else if facts.is_in_cluster_of(&first.facts) != Some(true) {
            reasons.push(anyhow!("{name}: its cluster name or authkey differs from that of {}", first.name));
        }
    }
    let token =
        conf.get("totem", "token").map_or(Some(corosync::DEFAULT_TOKEN_MS), |token| token.parse().ok());
    let links = conf.addresses(&first.name);
    let has =
        |(network, address): (&Network, &&str)| address.parse().is_ok_and(|address| network.has(address));
    let differs = [
        ("--name", args.name.as_ref().is_some_and(|name| name != conf.name())),
        ("--token", args.token.is_some() && args.token != token),
        ("--network", args.network.len() > links.len() || !args.network.iter().zip(&links).all(has)),
    ];
    let differing = differs.iter().filter(|(_, differs)| *differs);
    reasons.extend(differing.map(|(option, _)| {
        anyhow!("cluster '{}' exists with another {option}; omit that option", conf.name())
    }));
    reasons.check().map(|()| conf.clone())
}

/// Gives a new cluster its lasting options. An adopted one keeps its own.
fn finish_first_start(pacemaker: Pacemaker<'_>) -> Result<()> {
    if local::is_first_start(&pacemaker.cib()?) {
        let properties = PROPERTIES.map(|(name, value)| (name, value.to_owned())).into();
        pacemaker.load(&Cluster { properties, ..Cluster::default() })?;
        pacemaker.remove(&[local::QUICK_START])?;
    }
    Ok(())
}

fn wait_for_devices(pacemaker: Pacemaker<'_>, cib: &Cib) -> Result<()> {
    let is_ours = |id: &&str| id.starts_with("fence_");
    let devices: Vec<&str> = primitives(cib)
        .filter(|one| is_fence_device(one))
        .filter_map(|one| one.id())
        .filter(is_ours)
        .collect();
    pacemaker.wait("the fence devices to start", FENCING_TIMEOUT, |status| {
        Ok(devices.iter().all(|id| status.active(id).any(|instance| instance.is_settled)).then_some(()))
    })
}

fn fencing_of(cib: &Cib) -> String {
    let agents = primitives(cib).filter(|one| is_fence_device(one)).filter_map(|one| one.get("type"));
    listed(agents.chain(cib::has_watchdog(cib).then_some("sbd")).collect::<BTreeSet<_>>())
}
