//! The checks of `palisade service create`. They change nothing, and report all reasons at once.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use palisade_control::Role;
use palisade_node::cib::{self, primitives};
use palisade_node::example::cluster::{Cluster, Resource};
use palisade_node::example::params::{self, Address, Overrides, Params};
use palisade_node::example::volume::Volume;
use palisade_node::example::{self, catalogue, shell_word, xml};
use palisade_node::fence::verdict;
use palisade_node::message::{Facts, Task};
use palisade_node::service::container::{self, Container};
use palisade_node::service::in_cluster::Service;
use palisade_node::service::kind::{self, Kind};
use palisade_node::service::owner::Owner;
use palisade_node::service::requirements::{self, Findings, Question};
use palisade_node::service::settings::Settings;
use palisade_node::service::{self as local, Intent, handover, vhost};
use palisade_node::state::{is_open, is_up_to_date};
use palisade_node::{pacemaker, tasks, tool};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Status;
use palisade_remote::leftovers;
use palisade_remote::nodes::{self, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::sessions::{self, corosync_ms};
use palisade_remote::view::{self, find_layout};
use palisade_ui::{Errors, notice};
use palisade_volume::config::layout::check_name;

use super::{Args, existing};
use crate::service::settings;
use crate::volume::create;
use crate::{check_spelling, cluster};

const DEFINITION_BYTES_MAX: u64 = 1 << 20;

/// A service that can be created.
pub struct Plan {
    /// The command line in a form that tells whether an interrupted one asked for the same.
    pub command: String,
    pub question: Question,
    pub replicas: Vec<String>,
    /// The replica that prepares the data.
    pub first: String,
    /// Unless the volume exists.
    pub new_volume: Option<(create::Args, create::Plan)>,
    /// An interrupted command has loaded the configuration already.
    pub is_loaded: bool,
    pub configuration: Cluster,
    pub postgresql: Option<String>,
    pub token_ms: u32,
    pub former_owner: Option<Owner>,
}

/// Returns the locked nodes of the volume, and the plan; `None` if the service exists as it was asked for.
pub fn check(args: &Args, pacemaker: Pacemaker<'_>) -> Result<Option<(Nodes, Plan)>> {
    let name = &args.name;
    let mut question = question(args)?;
    pacemaker.cib()?;
    let status = pacemaker.quorate_status()?;
    check_spelling(
        args.on.iter().chain(&args.tiebreaker),
        &status.nodes.iter().map(|node| node.name.clone()).collect(),
    )?;
    let volume_args = args.size.map(|size| volume_arguments(args, size, &status));
    // They get the options of the service, but are not in the cluster.
    let mut remote = BTreeSet::new();
    let (members, replicas) = match &volume_args {
        Some(volume) => volume.errors().check().map(|()| (volume.nodes(), args.on.clone()))?,
        None => {
            let layout = find_layout(name, &args.via)
                .map_err(|why| Errors::from(why).and(anyhow!("to create it, add --size and --on")))?;
            let site = layout.main_site();
            remote = &layout.hosts() - &site.hosts();
            (site.hosts(), site.replicas().map(|one| one.host.clone()).collect())
        }
    };
    let (nodes, mut reasons) =
        Nodes::reach(&(&members | &remote), &Holder::new(&format!("service create {name}")).of(&[name]));
    leftovers::check(&nodes, name)?;
    let (cib, command) = (pacemaker.cib()?, command_line(args));
    let is_resumed = is_resumed(&nodes, name, &command)?;
    let is_loaded = Service::find(&cib, name).is_ok();
    if is_loaded && !is_resumed {
        reasons.check()?;
        return existing::check(args, &question, &cib, &nodes).map(|()| None);
    }
    reasons.ok(check_cluster(
        &cib,
        &status,
        &members,
        args.tiebreaker.is_none() && args.size.is_some(),
        &replicas,
    ));
    let facts = nodes.survey::<Facts>(&Task::Inspect { name: name.clone(), disk: None }, &mut reasons);
    reasons.ok(view::check_finished_on(name, &facts));
    let is_complete = facts.iter().all(|(_, facts)| facts.volume.is_some() && facts.unfinished.is_none());
    let volume_args = volume_args.filter(|_| !(is_resumed && is_complete));
    let mut first = replicas.first().cloned().unwrap_or_default();
    if volume_args.is_none() && !is_loaded {
        first = reasons.ok(check_existing(&nodes, args, &facts, &replicas, is_resumed)).unwrap_or(first);
        reasons.ok(find_filesystem(&nodes, &first, args, &mut question));
    } else if volume_args.is_some() && !is_resumed && facts.iter().any(|(_, facts)| facts.volume.is_some()) {
        bail!(
            reasons.and(anyhow!(
                "volume '{name}' already exists; to run the service on it, omit --size and --on"
            ))
        );
    }
    let mut findings = Findings::default();
    if !is_loaded {
        reasons.ok(check_neighbours(&cib, &question, &replicas));
        findings = inspect_replicas(&nodes, &question, &replicas, &mut reasons);
        question.address =
            question.address.map(|address| Address { prefix: findings.prefix.or(address.prefix), ..address });
    }
    let new_volume = match volume_args {
        Some(volume) => create::plan(&nodes, &volume, reasons).map(|plan| Some((volume, plan)))?,
        None => reasons.check().map(|()| None)?,
    };

    let (volume, text) = match &new_volume {
        Some((_, plan)) => (Volume::of_text(name, &plan.layout.text())?, plan.layout.text()),
        None if args.size.is_none() && tasks::file(name).is_ok() => {
            (example::configured(name, None)?, tasks::file(name)?.1)
        }
        // This node need not be one of the volume's.
        None => {
            let (_, text): (String, String) =
                nodes.get(&first)?.request(&Task::ReadConfig { name: name.clone() })?;
            (Volume::of_text(name, &text)?, text)
        }
    };
    if cib::has_fence_agent(&cib) && !volume.has("options", "quorum", "majority") {
        return Err(verdict::unsuitable(name));
    }
    let token_ms = corosync_ms(pacemaker, "token")?;
    handover::edited(&volume, &text, token_ms)?;
    let configuration = configuration(volume, &question, findings.postgresql.clone(), token_ms)?;
    if !is_loaded {
        check_ids(&cib, &configuration, "choose another name")?;
    }
    if is_resumed && args.dry_run.is_none() {
        notice(&format!("{name}: resuming the interrupted command"));
    }
    let postgresql = findings.postgresql;
    Ok(Some((
        nodes,
        Plan {
            command,
            question,
            replicas,
            first,
            new_volume,
            is_loaded,
            configuration,
            postgresql,
            token_ms,
            former_owner: args.former_owner,
        },
    )))
}

/// Checks the arguments themselves.
pub fn question(args: &Args) -> Result<Question> {
    let (name, given, mut reasons) = (&args.name, &args.kind, Errors::default());
    reasons.ok(check_name(name));
    let kind = match (&given.unit, &given.guest, given.iscsi.as_deref()) {
        (Some(unit), ..) => params::unit_name(unit).map(Kind::Unit),
        (_, Some(path), _) => definition(path, name).map(Kind::Guest),
        (.., Some(target)) => Ok(if target == "tgt" { Kind::Tgt } else { Kind::Lio }),
        _ if given.container.is_some() => container_of(args).map(Kind::Container),
        _ if given.postgresql => Ok(Kind::Postgresql),
        _ if given.mariadb => Ok(Kind::Mariadb),
        _ if given.nfs => Ok(Kind::Nfs),
        _ => Ok(Kind::Nbd),
    };
    let address = args.ip.as_deref().and_then(|text| reasons.ok(Address::parse(text)));
    let mount = reasons.ok(mount_point(args.mount.as_deref().unwrap_or(&format!("/srv/{name}"))));
    let Some(kind) = reasons.ok(kind) else { bail!(reasons) };
    reasons.check()?;
    let filesystem = mount
        .filter(|_| kind.has_filesystem())
        .map(|at| (at, args.fstype.clone().unwrap_or_else(|| "ext4".to_owned())));
    let is_native = args.agents.as_deref() != Some("packaged") && !matches!(kind, Kind::Guest(_));
    let settings = args.settings.over(Settings::default())?;
    let question =
        Question { name: name.clone(), kind, filesystem, address, is_native, settings, postgresql: None };
    settings::check(&question).map(|()| question)
}

fn container_of(args: &Args) -> Result<Container> {
    let data = mount_point(args.data.as_deref().unwrap_or_default())?;
    if args.mount.iter().chain([&data]).any(|path| path.contains([':', ','])) {
        bail!("Podman accepts no ':' or ',' in --mount and --data");
    }
    Ok(Container { image: container::image(args.kind.container.as_deref().unwrap_or_default())?, data })
}

/// The resource agents pass it to shells unquoted.
fn mount_point(text: &str) -> Result<String> {
    let path = params::mount_point(text)?;
    if shell_word(&path) != path || path.split('/').skip(1).any(|part| matches!(part, "" | "." | "..")) {
        bail!(
            "invalid mount point '{}'; the resource agents need a plain path without spaces or special characters",
            text.escape_debug()
        );
    }
    Ok(path)
}

fn definition(path: &Path, name: &str) -> Result<String> {
    let text = palisade_conf::text::read_text(path, DEFINITION_BYTES_MAX)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let domain = Element::parse(&text).with_context(|| format!("cannot parse {}", path.display()))?;
    let device = format!("/dev/drbd/by-res/{name}/0");
    let has_disk = vhost::is_used_by(&domain, name).with_context(|| path.display().to_string())?
        || domain.walk().any(|source| source.name == "source" && source.get("dev") == Some(&device));
    if domain.name != "domain" || !has_disk {
        let (path, socket) = (path.display(), vhost::socket(name));
        bail!(
            "{path} must define a libvirt domain whose disk has <source dev='{device}'/>, or the vhost-user socket {socket}"
        );
    }
    requirements::domain_name(&text).with_context(|| path.display().to_string())?;
    Ok(text)
}

fn command_line(args: &Args) -> String {
    let given = &args.kind;
    let flags = [
        ("--postgresql", given.postgresql),
        ("--mariadb", given.mariadb),
        ("--nfs", given.nfs),
        ("--nbd", given.nbd),
        ("--live-migration", args.live_migration),
    ];
    let absolute =
        |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string();
    let files = args
        .settings
        .paths()
        .map(|(file, path)| format!(" --{}={}", file.option(), shell_word(&absolute(path))));
    let options = [
        ("--iscsi", given.iscsi.clone()),
        ("--unit", given.unit.clone()),
        ("--guest", given.guest.as_deref().map(absolute)),
        ("--size", args.size.map(|bytes| format!("{}M", bytes as f64 / f64::from(1 << 20)))),
        ("--on", Some(args.on.join(",")).filter(|nodes| !nodes.is_empty())),
        ("--tiebreaker", args.tiebreaker.clone()),
        ("--pool", args.pool.clone()),
        ("--network", args.network.map(|network| format!("{}/{}", network.address, network.bits))),
        ("--ip", args.ip.clone()),
        ("--mount", args.mount.clone()),
        ("--fstype", args.fstype.clone()),
        ("--agents", args.agents.clone()),
        ("--container", given.container.clone()),
        ("--data", args.data.clone()),
        ("--allow", Some(args.settings.allow.join(",")).filter(|all| !all.is_empty())),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| format!(" {flag}"));
    let options =
        options.into_iter().filter_map(|(option, value)| Some(format!(" {option}={}", shell_word(&value?))));
    format!("palisade service create {}{}", args.name, flags.chain(options).chain(files).collect::<String>())
}

fn volume_arguments(args: &Args, size: u64, status: &Status) -> create::Args {
    // By name alone, so that a repeated command chooses the same one.
    let others = status.nodes.iter().map(|node| &node.name).filter(|node| !args.on.contains(node));
    let tiebreaker = args.tiebreaker.clone().or_else(|| others.min().filter(|_| args.on.len() == 2).cloned());
    let mut volume = create::Args::new(&args.name, size, args.on.clone(), tiebreaker, args.pool.clone());
    volume.network = args.network;
    volume.live_migration = args.live_migration;
    volume
}

/// Whether this command was interrupted before. Fails if another one was.
fn is_resumed(nodes: &Nodes, name: &str, command: &str) -> Result<bool> {
    let intents =
        nodes.each::<Option<Intent>>(|_| Some(Task::Service(local::Task::ReadIntent(name.to_owned()))))?;
    match intents.into_iter().find_map(|(node, intent)| Some((node, intent?))) {
        Some((node, intent)) if intent.command != command => Err(anyhow!(
            "{node}: another command for '{name}' was interrupted; repeat it, or run 'palisade service delete {name}': {}",
            intent.command
        )),
        begun => Ok(begun.is_some()),
    }
}

fn check_cluster(
    cib: &Cib,
    status: &Status,
    members: &BTreeSet<String>,
    may_choose: bool,
    replicas: &[String],
) -> Result<()> {
    let mut reasons = Errors::default();
    if !cluster::has_fencing(cib) {
        reasons.push(anyhow!(
            "the cluster has no fencing, or it is disabled; run 'palisade cluster create' with all its nodes"
        ));
    }
    if ["maintenance-mode", "stop-all-resources"].iter().any(|name| cib.is_on(name)) {
        reasons.push(anyhow!(
            "the cluster would start nothing: 'maintenance-mode' or 'stop-all-resources' is set"
        ));
    }
    for name in members {
        let hint =
            if may_choose && !replicas.contains(name) { ", or choose another --tiebreaker" } else { "" };
        match status.node(name) {
            None => reasons.push(anyhow!("{name}: is not a node of the cluster; see 'palisade node add'")),
            Some(node) if !node.is_online => reasons.push(anyhow!("{name}: is offline; start it{hint}")),
            Some(node) if node.is_standby => {
                reasons.push(anyhow!("{name}: is in maintenance; end that{hint}"));
            }
            Some(_) => {}
        }
    }
    reasons.check()
}

/// Checks a volume that exists, and returns a replica with current data.
fn check_existing(
    nodes: &Nodes,
    args: &Args,
    facts: &[(String, Facts)],
    replicas: &[String],
    is_resumed: bool,
) -> Result<String> {
    let name = &args.name;
    let mut reasons = Errors::default();
    let layout = facts.iter().find_map(|(_, facts)| facts.volume.clone()?.ok());
    reasons.extend(layout.and_then(|layout| view::check_same_volume(&layout, facts).err()));
    for (node, facts) in facts {
        if facts.unfinished.is_some() {
            reasons.push(anyhow!(
                "{node}: a command for volume '{name}' was interrupted; see 'palisade explain {name}' there"
            ));
        } else if facts.volume.is_none() {
            reasons.push(anyhow!("{node}: '{name}' is not configured there"));
        } else if facts.is_held {
            reasons.push(anyhow!("{node}: '{name}' belongs to a container engine"));
        }
    }
    if is_resumed && args.dry_run.is_none() && reasons.is_empty() {
        sessions::everywhere(nodes, local::Task::Release(name.to_owned()))?;
        // A node that has rebooted since the handover does not start the volume.
        nodes.chosen::<()>(|_| true, &Task::Service(local::Task::Up(name.to_owned())))?;
    }
    let mut current = Vec::new();
    for session in &nodes.sessions {
        let node = session.name.clone();
        let Some(state) = tool::after_probes(|| nodes::state(session, name))? else {
            reasons.push(anyhow!("{node}: '{name}' is not up; run 'palisade drbdadm up {name}' there"));
            continue;
        };
        if is_open(&state) {
            reasons
                .push(anyhow!("{node}: '{name}' is in use; unmount it there, and remove it from /etc/fstab"));
        } else if state.role == Role::Primary && !is_resumed {
            reasons
                .push(anyhow!("{node}: '{name}' is Primary; run 'palisade drbdadm secondary {name}' there"));
        }
        if replicas.contains(&node) && is_up_to_date(&state) {
            current.push((state.role != Role::Primary, node));
        }
    }
    reasons.check()?;
    let found = current.into_iter().min().map(|(_, node)| node);
    found.with_context(|| format!("no replica of '{name}' is UpToDate; see 'palisade explain {name}'"))
}

/// Takes the type of the file system from the volume, if that has one.
fn find_filesystem(nodes: &Nodes, replica: &str, args: &Args, question: &mut Question) -> Result<()> {
    let (Some((_, fstype)), Ok(node)) = (&mut question.filesystem, nodes.get(replica)) else { return Ok(()) };
    if let Some(found) =
        node.request::<Option<String>>(&Task::Service(local::Task::FindFilesystem(args.name.clone())))?
    {
        if args.fstype.as_ref().is_some_and(|wanted| *wanted != found) {
            bail!("'{}' already has a file system ({found}); omit --fstype", args.name);
        }
        *fstype = found;
    } else if args.size.is_none() && args.fstype.is_none() {
        // It may hold raw data that no signature reveals.
        bail!("'{}' has no file system; to create one on it, add --fstype ext4", args.name);
    }
    Ok(())
}

/// Fails for what other resources of the cluster use, whether or not they run.
fn check_neighbours(cib: &Cib, question: &Question, replicas: &[String]) -> Result<()> {
    let conflict = |other: &Element| {
        let (id, parameter) = (other.id()?, |name| cib.parameter(other, name));
        let group = Service::all(cib).into_iter().find(|service| service.has(id));
        let is_near = group.is_none_or(|service| service.replicas.iter().any(|node| replicas.contains(node)));
        let is_nested = |(a, b): (&Path, &Path)| a.starts_with(b) || b.starts_with(a);
        let mount = question.filesystem.as_ref().map(|(at, _)| Path::new(at));
        let what = match (other.get("class")?, other.get("type")?, &question.kind) {
            ("ocf", "drbd", _) if parameter("drbd_resource") == Some(&question.name) => "the volume",
            ("ocf", "IPaddr2" | "IPaddr", _)
                if question
                    .address
                    .is_some_and(|own| parameter("ip").and_then(|ip| ip.parse().ok()) == Some(own.ip)) =>
            {
                "this address"
            }
            ("ocf", "Filesystem", _)
                if is_near && mount.zip(parameter("directory").map(Path::new)).is_some_and(is_nested) =>
            {
                "this mount point"
            }
            ("ocf", "iSCSITarget", Kind::Lio | Kind::Tgt)
                if is_near && parameter("iqn") == Some(&catalogue::iqn(&question.name)) =>
            {
                "this iSCSI name, which ignores case and has '-' for '_' and '+'"
            }
            ("ocf", "nfsserver", Kind::Nfs) if is_near => "the NFS server of these nodes",
            (.., Kind::Unit(own)) if is_near && kind::unit_of(cib, other) == Some(own) => "this unit",
            _ => return None,
        };
        Some(anyhow!("resource '{id}' of the cluster already uses {what}"))
    };
    primitives(cib).filter_map(conflict).collect::<Errors>().check()
}

/// Returns what the replicas have in common, and chooses the agents.
fn inspect_replicas(
    nodes: &Nodes,
    question: &Question,
    replicas: &[String],
    reasons: &mut Errors,
) -> Findings {
    let is_replica = |node: &str| replicas.iter().any(|replica| replica == node);
    let task = Task::Service(local::Task::Inspect(question.clone()));
    let answers = reasons.ok(nodes.chosen::<Findings>(is_replica, &task)).unwrap_or_default();
    reasons.extend(answers.iter().flat_map(|(node, found)| found.errors(node)));
    let Some((first, own)) = answers.first() else { return Findings::default() };
    for (node, theirs) in &answers {
        reasons.extend(requirements::mismatches(&question.kind, (first, own), (node, theirs)));
        if question.kind == Kind::Mariadb && !theirs.stores_options {
            reasons
                .push(anyhow!("{node}: its release cannot put MariaDB's options on the volume; upgrade it"));
        }
    }
    // Only a node with that network can ask it.
    if let (Some(address), Some(_), Ok(node)) = (question.address, own.prefix, nodes.get(first)) {
        reasons.ok(node.request::<()>(&Task::Service(local::Task::CheckAddress(address))));
    }
    own.clone()
}

fn configuration(
    volume: Volume,
    question: &Question,
    postgresql: Option<String>,
    token_ms: u32,
) -> Result<Cluster> {
    let (mount, fstype) = question.filesystem.clone().unzip();
    let unit = if let Kind::Unit(unit) = &question.kind { Some(unit.clone()) } else { None };
    let given = Overrides { mount, fstype, ip: question.address, unit, postgresql, disk_ids: None };
    let params = Params::new(volume, given, pacemaker::roles());
    let mut cluster = question.kind.configuration(&params, question.is_native.then_some(token_ms))?;
    for resource in &mut cluster.resources {
        if let Resource::Group { members, .. } = resource {
            settings::configure(members, question);
        }
    }
    Ok(cluster)
}

/// Loading an ID that exists would change that element.
pub fn check_ids(cib: &Cib, configuration: &Cluster, remedy: &str) -> Result<()> {
    let new = Element::parse(&xml::text(configuration, pacemaker::roles()))?;
    let taken: BTreeSet<&str> = cib
        .root()
        .child("configuration")
        .into_iter()
        .flat_map(Element::walk)
        .filter_map(Element::id)
        .collect();
    match new.walk().filter_map(Element::id).find(|id| taken.contains(id)) {
        Some(id) => Err(anyhow!("the cluster already has an element with the ID '{id}'; {remedy}")),
        None => Ok(()),
    }
}
