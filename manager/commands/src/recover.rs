//! `palisade backup recover`: a restore as a new volume, and then `palisade config apply` with the definition in the backup.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_node::action::Action;
use palisade_node::backup::catalog::Backup;
use palisade_node::backup::recover::{BEGUN, Recovery};
use palisade_node::backup::repository::{self, Repository};
use palisade_node::backup::{Task, runtime_dir};
use palisade_node::cluster::corosync::Conf;
use palisade_node::example::params::Address;
use palisade_node::intent::interrupted_layout;
use palisade_node::inventory;
use palisade_node::restore::record;
use palisade_node::service::files::File;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_os::file;
use palisade_plan::definition::{self, Definition, Volume};
use palisade_plan::observed::Observed;
use palisade_plan::planner::{Extras, QUORUM_OPTIONS};
use palisade_plan::units::Size;
use palisade_remote::nodes::Nodes;
use palisade_remote::operation::Holder;
use palisade_remote::pending::publish;
use palisade_remote::view::View;
use palisade_remote::{dry_run, operation};
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln, print};
use palisade_volume::config::layout::Layout;
use palisade_volume::config::network::Network;
use palisade_volume::config::{is_local, load_layout};
use palisade_volume::guard::restore::{self, Restore};
use palisade_volume::storage;

use crate::apply::execute::Executor;
use crate::apply::{self, input, observe};
use crate::backup::latest::LATEST;
use crate::backup::manifest::Manifest;
use crate::backup::peers::Peers;
use crate::backup::{self, Finished, warn_of_state};
use crate::volume::restore::{Options, command_line};

/// Bring a volume and its service back on new servers
///
/// Restores the data, and then the options, the service, the schedules and the backup settings that the backup has
/// recorded. Run it on one of the new replicas. If it is interrupted, repeat it there to continue.
#[derive(Debug, clap::Args)]
#[command(mut_arg("repository", |arg| arg.required(true).help("A directory, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET")))]
pub struct Args {
    /// Name of the volume that was backed up
    name: String,
    /// ID of the backup
    #[arg(default_value = LATEST)]
    id: String,
    #[command(flatten)]
    repository: repository::Options,
    /// Nodes that store the data (default: those of the original)
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE")]
    on: Vec<String>,
    /// Diskless node with the third vote (default with two nodes in --on: the first other node of the cluster)
    #[arg(long, value_name = "NODE")]
    tiebreaker: Option<String>,
    /// Pool for the backing disks (default: that of the original, if this node has it)
    #[arg(long)]
    pool: Option<String>,
    /// Replication network (default: that of the original, if this node is in it)
    #[arg(long)]
    network: Option<String>,
    /// Address of the service (default: that of the original)
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// Print the definition and run the checks, but change nothing
    #[arg(long)]
    dry_run: bool,
}

pub fn run(args: &Args) -> Result<Finished> {
    let (name, repository) = (&args.name, args.repository.or_of(&args.name)?);
    ensure!(
        args.repository.lasting_files().0.is_some(),
        "the credentials are read more than once; put them into regular files"
    );
    // Without a restore, the volume of this name is not the one that was begun.
    let recorded: Option<Recovery> =
        if restore::is_set(name) || record::has_ended(name) { BEGUN.read(name)? } else { None };
    // Another node may have begun it.
    let elsewhere = restore::read(name)?.filter(Restore::is_recovery);
    let begun = elsewhere.map(|restore| restore.label).or_else(|| Some(recorded.as_ref()?.backup.clone()));
    let exists = || {
        anyhow!(
            "'{name}' already exists; if its recovery was interrupted, repeat the command on a node where \
             'palisade explain {name}' reports that; to replace its data, use 'palisade backup restore'"
        )
    };
    ensure!(begun.is_some() || inventory::facts(name, None).volume.is_none(), exists());
    let peers = Peers::of(name, &repository, &[])?;
    let catalog = peers.catalog(&repository)?;
    let backup = match &begun {
        Some(id) => {
            ensure!(
                args.id == LATEST || args.id.starts_with(id),
                "the recovery of '{name}' began with backup {id}; continue with that one, or delete the volume"
            );
            catalog.find(name, id)?
        }
        None => peers.owner.find(&catalog, &args.id)?,
    };
    let manifest = Manifest::read(&repository, backup).map_err(|why| {
        Errors::from(why).and(anyhow!("'palisade backup restore --as' restores only the data"))
    })?;
    let layout = begun.as_ref().and_then(|_| load_layout(name).ok().or_else(|| interrupted_layout(name)));
    let wanted = args.definition(&manifest, &repository, backup, layout.as_ref())?;
    if args.dry_run {
        print(&wanted.text()?);
    }
    // The original ran with these options, whatever lint says about them.
    let executor =
        Executor { wanted: &wanted, observed: &Observed::new(), force: true, former_owner: manifest.owner };
    if begun.is_none() {
        let observed = observe::reachable(&wanted, "backup recover")
            .map_err(|why| Errors::from(why).and(other_nodes(&wanted)))?;
        ensure!(!observed.contains_key(name), exists());
        executor.check(&apply::plan(&wanted, executor.observed, Extras::Keep)?.steps).map_err(|why| {
            let hint = args
                .on
                .is_empty()
                .then(|| anyhow!("these are the nodes of the original; to use others, add --on NODE,NODE"));
            hint.into_iter().fold(Errors::from(why), Errors::and)
        })?;
    }
    if args.dry_run {
        warn_of_state(backup);
        notice(&format!("{name}: would be recovered from {}\n{}", backup.describe(), dry_run::Stopped));
        return Ok(Finished::Fully);
    }
    let hosts = wanted.volumes.values().flat_map(|volume| volume.nodes.clone()).collect();
    let (replicas, reasons) = Nodes::unlocked(&hosts, CONNECT_TIMEOUT);
    reasons.check()?;
    // On every replica, so that the last steps are not forgotten if this one is lost.
    let record = |recovery| {
        replicas.chosen::<()>(|_| true, &Task::RecordRecovery { name: name.clone(), recovery }.into())
    };
    let own = Recovery {
        backup: backup.id.clone(),
        command: command_line(&args.id, &backup.id)?,
        node: palisade_os::hostname(),
    };
    // The options of a repeated command can be checked only after the restore.
    record(recorded.unwrap_or_else(|| own.clone()))?;
    let finished = match wanted.volumes.get(name).filter(|_| begun.is_none() || restore::is_set(name)) {
        Some(volume) => operation::end(args.restore(volume, backup))?,
        None => {
            notice(&format!("{name}: the data was restored earlier, and is left as it is now"));
            warn_of_state(backup)
        }
    };
    let observed = observe::reachable(&wanted, "backup recover")?;
    let (steps, executor) =
        (apply::plan(&wanted, &observed, Extras::Keep)?.steps, Executor { observed: &observed, ..executor });
    executor.check(&steps)?;
    record(own)?;
    executor.run(&steps)?;
    end(&replicas, name)?;
    outln!("{name}: recovered from {}", backup.describe());
    wanted.services.get(name).iter().for_each(|service| warn_of_clients(name, service));
    notice(&format!(
        "It is a new volume, and has no backup yet; see 'palisade backup create {name}'. The earlier backups stay until 'palisade backup delete', and 'restore' and 'verify' need their ID."
    ));
    Ok(finished)
}

/// A replica that kept its record would ask for the command again, which would undo later changes of the settings.
fn end(replicas: &Nodes, name: &str) -> Result<()> {
    let results = replicas.results::<()>(&Task::EndRecovery { name: name.to_owned() }.into());
    let missed =
        BTreeSet::from_iter(results.into_iter().filter_map(|(node, result)| result.err().map(|_| node)));
    if missed.is_empty() {
        return Ok(());
    }
    let view = View::lock_to_read(name, &Holder::new("backup recover").of(&[name]))?;
    let action = Action::EndRecovery { volume: name.to_owned() };
    publish(&view.nodes, &format!("finish the recovery of {name}"), action, missed)
}

/// Some of the nodes may be defaults.
fn other_nodes(wanted: &Definition) -> anyhow::Error {
    let volumes = || wanted.volumes.values();
    let (replicas, tiebreakers) =
        (listed(volumes().flat_map(|one| &one.nodes)), listed(volumes().flat_map(|one| &one.tiebreakers)));
    let vote =
        if tiebreakers.is_empty() { String::new() } else { format!(", and its third vote on {tiebreakers}") };
    anyhow!(
        "the volume would be on {replicas}{vote}; to use other nodes, name them with --on and --tiebreaker"
    )
}

/// The allowed clients are those of the original, and may not exist at this site.
fn warn_of_clients(name: &str, service: &definition::Service) {
    let Some(address) = service.ip.as_deref().and_then(|ip| Address::parse(ip).ok()) else { return };
    let mut allowed = service.allow.iter().filter_map(|text| text.parse::<Network>().ok());
    if !service.allow.is_empty() && !allowed.any(|network| network.has(address.ip)) {
        let (old, new) = (service.allow.join(","), address.network());
        notice(&format!(
            "warning: {name} admits only clients from {old}, as before; to add its own network, run \
             'palisade service set {name} --allow {old},{new}'"
        ));
    }
}

impl Args {
    /// The definition in the backup, adapted to these servers.
    fn definition(
        &self,
        manifest: &Manifest,
        repository: &Repository,
        backup: &Backup,
        begun: Option<&Layout>,
    ) -> Result<Definition> {
        let name = &self.name;
        let mut wanted =
            Definition::parse(&manifest.definition).context("cannot use the definition in the backup")?;
        wanted.volumes.retain(|other, _| other == name);
        let volume =
            wanted.volumes.get_mut(name).context("the definition in the backup is of another volume")?;
        volume.size = Size(backup.size.next_multiple_of(4096));
        self.place(volume, begun)?;
        volume.backup = volume.backup.take().map(|old| self.settings(old, repository));
        match wanted.services.get_mut(name) {
            Some(service) => {
                service.ip = self.ip.clone().or(service.ip.take());
                for (one, path) in File::ALL.iter().zip(service.files()) {
                    if let (Some(path), Some(contents)) = (path, manifest.files.get(one)) {
                        *path = runtime_dir().join(name).join(one.option());
                        file::replace(path, &contents.0, file::PRIVATE)?;
                    }
                }
                if let Some(text) = &manifest.guest {
                    let path = service.guest.insert(runtime_dir().join(name).join("guest.xml"));
                    file::replace(path, text, file::PRIVATE)?;
                }
            }
            None => ensure!(self.ip.is_none(), "'{name}' had no service; omit --ip"),
        }
        input::checked(wanted)
    }

    fn place(&self, volume: &mut Volume, begun: Option<&Layout>) -> Result<()> {
        // One that has survived may have newer data than the backup.
        for node in std::mem::take(&mut volume.async_replicas).keys() {
            self.leave_out(&format!(
                "the asynchronous replica {node}; see 'palisade volume add-replica --async'"
            ));
        }
        let voters = volume.members().count();
        if let Some(layout) = begun {
            (volume.nodes, volume.tiebreakers) = self.same_nodes(layout)?;
        } else if !self.on.is_empty() {
            let other =
                Conf::member_names().into_iter().find(|node| self.on.len() == 2 && !self.on.contains(node));
            (volume.nodes, volume.tiebreakers) = (self.on.clone(), Vec::from_iter(other));
        }
        if let Some(node) = self.tiebreaker.as_ref().filter(|_| begun.is_none()) {
            volume.tiebreakers = vec![node.clone()];
        }
        ensure!(
            volume.nodes.iter().any(|node| is_local(node)),
            "this node is not one of the replicas ({}); name the new ones with --on, and run this on one of them",
            volume.nodes.join(", ")
        );
        if volume.members().count() != voters {
            self.leave_out(&format!("the quorum settings for {voters} nodes"));
            volume.options.retain(|key, _| !QUORUM_OPTIONS.contains(&key.as_str()));
        }
        let has_network = |text: &str| {
            input::network(Some(text)).is_ok_and(|old| {
                inventory::networks().iter().any(|own| old.is_some_and(|old| old.has(own.address)))
            })
        };
        volume.pool = self.pool.clone().or_else(|| {
            volume.pool.take().filter(|pool| self.keeps("pool", pool, storage::choose(Some(pool)).is_ok()))
        });
        volume.network = self
            .network
            .clone()
            .or_else(|| volume.network.take().filter(|old| self.keeps("network", old, has_network(old))));
        Ok(())
    }

    /// The replicas and the tiebreakers with which the recovery has begun. Fails if others are named.
    fn same_nodes(&self, begun: &Layout) -> Result<(Vec<String>, Vec<String>)> {
        let hosts = begun.main_site().members.into_iter().map(|member| member.host);
        let (replicas, voters): (Vec<String>, Vec<String>) = hosts.partition(|host| begun.is_replica(host));
        ensure!(
            (self.on.is_empty() || BTreeSet::from_iter(&self.on) == BTreeSet::from_iter(&replicas))
                && self.tiebreaker.iter().all(|host| voters.contains(host)),
            "the recovery of '{}' began on {}; omit --on and --tiebreaker, or delete the volume and start again",
            self.name,
            listed(replicas.iter().chain(&voters))
        );
        Ok((replicas, voters))
    }

    /// Backups continue in the repository that this one has come from.
    fn settings(&self, old: definition::Backup, repository: &Repository) -> definition::Backup {
        let (password_file, env_file) = self.repository.lasting_files();

        let is_shared = old.nodes.is_empty()
            && (repository.directory().is_none() || repository.location == old.repository);
        definition::Backup {
            repository: repository.location.clone(),
            password_file,
            env_file,
            nodes: Vec::from_iter((!is_shared).then(palisade_os::hostname)),
            scratch_dir: old
                .scratch_dir
                .filter(|path| self.keeps("scratch directory", &path.to_string_lossy(), path.is_dir())),
            schedule: old.schedule,
        }
    }

    fn restore(&self, volume: &Volume, backup: &Backup) -> Result<Finished> {
        backup::restore::run(&backup::restore::Args {
            name: self.name.clone(),
            id: backup.id.clone(),
            repository: self.repository.clone(),
            options: Options {
                new: Some(self.name.clone()),
                on: volume.nodes.clone(),
                tiebreaker: volume.tiebreakers.first().cloned(),
                pool: volume.pool.clone(),
                network: input::network(volume.network.as_deref())?,
                uses_tls: volume.options.get("tls").is_some_and(|value| value == "yes"),
                ..Options::default()
            },
            ..backup::restore::Args::default()
        })
    }

    fn keeps(&self, what: &str, value: &str, is_here: bool) -> bool {
        if !is_here {
            self.leave_out(&format!("the {what} {value}, which this node does not have"));
        }
        is_here
    }

    fn leave_out(&self, what: &str) {
        notice(&format!("{}: leaving out {what}", self.name));
    }
}
