//! `palisade service create`: its arguments, and the changes in their order. [`plan`] has the checks.

mod defined;
mod existing;
pub(crate) mod plan;

use std::path::PathBuf;

use anyhow::{Result, anyhow};
use palisade_node::example::{self, Format, catalogue};
use palisade_node::message::Task;
use palisade_node::pacemaker;
use palisade_node::service::data::Preparation;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::kind::Kind;
use palisade_node::service::owner::Owner;
use palisade_node::service::{self as local, Intent};
use palisade_os::human;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::Control;
use palisade_remote::service::sessions::{self, everywhere};
use palisade_ui::{Errors, notice, outln, print};
use palisade_volume::config::network::Network;
use palisade_volume::config::size;

use super::delete::{delete_volume, remove_from_cluster};
use super::{access, settings};
use crate::volume;
use plan::Plan;

/// Create a service on a new or existing volume, and wait until it answers
///
/// Checks all nodes before it changes any, and rolls back if the service does not start. If the command is interrupted,
/// repeat it to resume, or clean up with 'palisade service delete'.
/// If the service exists as described, the command changes nothing and succeeds.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Name of the service and of its volume
    name: String,
    #[command(flatten)]
    kind: KindArgs,
    /// Size of a new volume, such as 20G; without it, the existing volume NAME is used
    #[arg(long, value_parser = size::parse, requires = "on")]
    size: Option<u64>,
    /// Nodes that store the data and can run the service
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE", requires = "size")]
    on: Vec<String>,
    /// Diskless node with the third vote (default for two replicas: the first other node of the cluster)
    #[arg(long, value_name = "NODE", requires = "size")]
    tiebreaker: Option<String>,
    /// Pool for the backing disks, as for 'palisade volume create'
    #[arg(long, requires = "size")]
    pool: Option<String>,
    /// Replication network, such as 10.0.1.0/24
    #[arg(long, requires = "size")]
    network: Option<Network>,
    /// Unused IP address that moves with the service, such as 10.0.0.50/24
    #[arg(long, value_name = "ADDRESS", required_unless_present_any = ["unit", "guest", "container"], conflicts_with = "guest")]
    ip: Option<String>,
    /// Empty or new directory to mount the volume on (default: /srv/NAME)
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["iscsi", "nbd", "guest"])]
    mount: Option<String>,
    /// Type of a new file system (default: ext4)
    #[arg(long, value_name = "TYPE", value_parser = volume::create::KINDS, conflicts_with_all = ["iscsi", "nbd", "guest"])]
    fstype: Option<String>,
    /// Directory in the container whose contents are kept on the volume
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["postgresql", "mariadb", "nfs", "iscsi", "nbd", "unit", "guest"])]
    data: Option<String>,
    /// Let 'palisade service move' migrate the guest while it runs; needs three nodes
    #[arg(long, requires = "size", conflicts_with_all = ["ip", "unit", "container"])]
    live_migration: bool,
    /// Resource agents: Palisade's own, or those of resource-agents (default: native if every replica has them)
    #[arg(long, value_name = "AGENTS", value_parser = ["native", "packaged"])]
    agents: Option<String>,
    /// Run the checks and print the Pacemaker configuration, but change nothing
    #[arg(long, value_name = "FORMAT", num_args = 0..=1, require_equals = true, default_missing_value = "crmsh",
          value_parser = ["crmsh", "pcs", "xml"])]
    dry_run: Option<String>,
    #[command(flatten)]
    settings: settings::Options,
    /// The nodes to ask if this one does not have the volume.
    #[arg(skip)]
    pub via: Vec<String>,
    /// The IDs that the user of the service had where its data comes from.
    #[arg(skip)]
    pub former_owner: Option<Owner>,
}

#[derive(Debug, Default, clap::Args)]
#[group(required = true, multiple = false)]
#[command(next_help_heading = "Kind of service")]
struct KindArgs {
    /// A PostgreSQL server
    #[arg(long)]
    postgresql: bool,
    /// A MariaDB server
    #[arg(long)]
    mariadb: bool,
    /// An NFS export to the network of --ip
    #[arg(long)]
    nfs: bool,
    /// The volume as an iSCSI target
    #[arg(long, value_name = "TARGET", num_args = 0..=1, require_equals = true, default_missing_value = "lio",
          value_parser = ["lio", "tgt"])]
    iscsi: Option<String>,
    /// The volume as an NBD export
    #[arg(long)]
    nbd: bool,
    /// A systemd service that keeps its data in the directory given with --mount
    #[arg(long, value_name = "UNIT", requires = "mount")]
    unit: Option<String>,
    /// A libvirt guest with this XML definition, whose disk is /dev/drbd/by-res/NAME/0 or /run/palisade/NAME.0.vhost
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    guest: Option<PathBuf>,
    /// A Podman container of this image, which every replica has, with its data in --data
    #[arg(long, value_name = "IMAGE", requires = "data")]
    container: Option<String>,
}

/// What this very command has created, and so may remove.
#[derive(Default)]
struct Created {
    volume: bool,
    /// The nodes that got the file of a guest.
    guest_files: Vec<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    let Some((nodes, plan)) = plan::check(args, pacemaker)? else {
        return existing::report(&args.name, pacemaker);
    };
    if let Some(format) = &args.dry_run {
        let format = <Format as clap::ValueEnum>::from_str(format, false).map_err(|why| anyhow!(why))?;
        print(&example::configuration(&plan.configuration, pacemaker::roles(), format).unwrap_or_default());
        return Ok(());
    }
    nodes.claim(Some(&args.name), &Parties::of_cluster(&nodes))?;
    plan.new_volume.iter().try_for_each(|(_, volume)| volume::create::claim(&nodes, volume))?;
    let (name, members) = (args.name.clone(), nodes.sessions.iter().map(|node| node.name.clone()).collect());
    everywhere(
        &nodes,
        local::Task::RecordIntent(Intent {
            name,
            command: plan.command.clone(),
            nodes: members,
            is_guest: false,
        }),
    )?;
    let mut created = Created::default();
    let node = match execute(&nodes, pacemaker, &plan, &mut created) {
        Ok(node) => node,
        Err(why) => return Err(Errors::from(why).and(roll_back(&nodes, pacemaker, &plan, &created)).into()),
    };
    everywhere(&nodes, local::Task::RemoveIntent(args.name.clone()))?;
    report(&plan, &node);
    Ok(())
}

/// Returns the node on which the service runs.
fn execute(nodes: &Nodes, pacemaker: Pacemaker<'_>, plan: &Plan, created: &mut Created) -> Result<String> {
    let question = &plan.question;
    let name = &question.name;
    let before = pacemaker.status()?;
    if !plan.is_loaded {
        if let Some((args, volume)) = &plan.new_volume {
            created.volume = volume.is_new;
            if !volume::create::execute(nodes, args, volume)? {
                notice("The initial sync is running. The service can fail over once it has finished.");
            }
        }
        let is_replica = |node: &str| plan.replicas.iter().any(|replica| replica == node);
        let installed =
            nodes.chosen::<bool>(is_replica, &Task::Service(local::Task::Install(question.clone())))?;
        created.guest_files =
            installed.into_iter().filter(|(_, is_new)| *is_new).map(|(node, _)| node).collect();
        if let Some((at, fstype)) = &question.filesystem {
            let kept = if created.volume { "" } else { "; existing data is kept" };
            notice(&format!("{}: preparing the file system and the data{kept}", plan.first));
            let task = Task::Service(local::Task::Prepare(Preparation {
                name: name.clone(),
                kind: question.kind.clone(),
                fstype: fstype.clone(),
                is_new: created.volume,
                postgresql: plan.postgresql.clone(),
                address: question.address,
                wants_remark: true,
                mount: Some(at.clone()),
                former_owner: plan.former_owner,
            }));
            if let Some(remark) = nodes.get(&plan.first)?.request::<Option<String>>(&task)? {
                notice(&remark);
            }
        }
        notice("handing the volume and the service to Pacemaker");
        everywhere(nodes, local::Task::HandOver { name: name.clone(), token_ms: plan.token_ms })?;
        pacemaker.load(&plan.configuration)?;
    }
    let service = Service::find(&pacemaker.cib()?, name)?;
    if plan.is_loaded {
        // A rollback that was interrupted has stopped it.
        service.clear_failures(pacemaker, &before)?;
        for id in service.resources().filter(|_| service.is_stopped) {
            service.set_role(pacemaker, id, "Started")?;
        }
    }
    let node = service.wait_started(pacemaker, &before)?;
    // Clients can reach it from now on, so the volume may hold data that exists nowhere else.
    created.volume = false;
    sessions::wait_listening(nodes, &service, &node)?;
    sessions::check_contained(nodes.get(&node)?, service.question(&pacemaker.cib()?)?)?;
    sessions::warn_of_refused_clients(nodes.get(&node)?, question);
    if let Some(endpoint) = service.endpoint().filter(|_| question.settings.allow.is_empty()) {
        let failed = nodes
            .chosen::<Option<String>>(|from| from != node, &Task::Service(local::Task::Probe(endpoint)))?;
        for (from, why) in failed.into_iter().filter_map(|(from, why)| Some((from, why?))) {
            notice(&format!(
                "warning: {from} cannot connect to {endpoint} ({why}); is a firewall blocking TCP port {}?",
                endpoint.port()
            ));
        }
    }
    Ok(node)
}

/// Undoes what can be undone without loss. Returns the last line of the error.
fn roll_back(nodes: &Nodes, pacemaker: Pacemaker<'_>, plan: &Plan, created: &Created) -> anyhow::Error {
    let name = &plan.question.name;
    let undo = || {
        // With a node missing, the same command can still complete the service.
        nodes.each::<Option<Intent>>(|_| Some(Task::Service(local::Task::ReadIntent(name.clone()))))?;
        if let Ok(service) = Service::find(&pacemaker.cib()?, name) {
            remove_from_cluster(pacemaker, &service, nodes)?;
        } else if let Kind::Unit(unit) = &plan.question.kind {
            let is_replica = |node: &str| plan.replicas.iter().any(|replica| replica == node);
            everywhere(&nodes.only(is_replica), local::Task::ReleaseUnit(unit.clone()))?;
        }
        let has_file = |node: &str| created.guest_files.iter().any(|with| with == node);
        nodes.chosen::<()>(has_file, &Task::Service(local::Task::RemoveGuest(name.clone())))?;
        if created.volume {
            delete_volume(nodes, name)?;
        } else {
            everywhere(nodes, local::Task::TakeBack(name.clone()))?;
        }
        everywhere(nodes, local::Task::RemoveIntent(name.clone()))
    };
    match undo() {
        Ok(()) if created.volume => anyhow!("rolled back; the service was not created"),
        Ok(()) => anyhow!(
            "rolled back; the service was not created. The volume '{name}' is kept, and 'palisade service create' without --size and --on uses it"
        ),
        Err(_) => anyhow!(
            "the service is incomplete. Repeat the command to continue, or run 'palisade service delete {name}'"
        ),
    }
}

fn report(plan: &Plan, node: &str) {
    let question = &plan.question;
    let name = &question.name;
    let size = plan.new_volume.as_ref().map(|(_, volume)| format!("{} ", human::size(volume.layout.bytes)));
    outln!(
        "{name}: running on {node}, with a {}copy on each of {}",
        size.unwrap_or_default(),
        plan.replicas.join(" and ")
    );
    let mount = question.filesystem.as_ref().map_or("", |(at, _)| at);
    let Some(ip) = question.address.map(|address| address.ip) else { return };
    let host = if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() };
    let socket = |server| catalogue::socket_directory(server, name);
    let has_secrets = !question.settings.files.is_empty();
    match question.kind {
        // A recovered database has its users.
        Kind::Postgresql | Kind::Mariadb if plan.former_owner.is_some() => {}
        Kind::Postgresql => outln!(
            "Set a password on {node}:  runuser -u postgres -- psql -h {} -c '\\password'\nThen connect:  psql -h {ip} -U postgres",
            socket("postgresql")
        ),
        Kind::Mariadb => outln!(
            "Create a user on {node}:  mariadb --socket {}/mysqld.sock\nThen connect:  mariadb -h {ip} -u USER -p",
            socket("mysqld")
        ),
        Kind::Nfs => {
            outln!("Mount it:  mount -t nfs {host}:{} /mnt", example::shell_word(&format!("{mount}/export")));
        }
        Kind::Lio | Kind::Tgt if has_secrets => {
            outln!(
                "Log in to {} at {host} with CHAP, as {}.",
                catalogue::iqn(name),
                access::chap::user(name)
            );
        }
        Kind::Nbd if has_secrets => outln!("Connect with a client certificate:  nbds://{host}/{name}"),
        // A discovery would also find the other targets of tgt, at an address that does not move with them.
        Kind::Lio | Kind::Tgt => outln!(
            "Log in:  iscsiadm -m node {target} -o new && iscsiadm -m node {target} --login",
            target = format_args!("-T {} -p {host}", catalogue::iqn(name))
        ),
        Kind::Nbd => outln!("Connect:  nbd://{host}/{name}"),
        Kind::Unit(_) | Kind::Guest(_) | Kind::Container(_) => outln!("Its address is {ip}."),
    }
}
