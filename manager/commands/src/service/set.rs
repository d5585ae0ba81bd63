//! `palisade service set`.

use anyhow::{Result, anyhow, bail, ensure};
use palisade_node::example::params::Address;
use palisade_node::example::volume::id;
use palisade_node::example::xml;
use palisade_node::service::edit::{self, PARAMETERS};
use palisade_node::service::files::{File, Files};
use palisade_node::service::kind::Kind;
use palisade_node::service::requirements::Question;
use palisade_node::service::{Task, container, failed_starts, nfs, tls};
use palisade_node::{cib, pacemaker};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_plan::definition;
use palisade_remote::dry_run;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::sessions::{
    check_ready, check_restart, everywhere, lock, read_files, warn_of_refused_clients,
};
use palisade_remote::service::{self, Control};
use palisade_ui::{Errors, outln};

use super::settings::{self, Options, ServerParameter};
use super::start_stop::while_stopped;

/// Change the settings of a service, and restart it
///
/// Settings that are not named stay as they are. Files are copied to every replica. If the service does not start, it gets
/// its former settings back. If the command is interrupted, repeat it.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    #[command(flatten)]
    options: Options,
    /// Run this image instead (container)
    #[arg(long, value_parser = container::image)]
    image: Option<String>,
    /// Accept the clients that this kind of service accepts by default
    #[arg(long, conflicts_with = "allow")]
    no_allow: bool,
    /// Turn TLS off
    #[arg(long, conflicts_with_all = ["tls_cert", "tls_key", "tls_ca"])]
    no_tls: bool,
    /// Turn CHAP off
    #[arg(long, conflicts_with = "chap_password_file")]
    no_chap: bool,
    /// Remove the environment of a container
    #[arg(long, conflicts_with = "env_file")]
    no_env: bool,
}

impl Args {
    /// Sets what a definition names.
    pub fn of(name: &str, changes: &definition::Service) -> Self {
        Self {
            name: name.to_owned(),
            options: Options::of(changes),
            image: changes.image.clone(),
            ..Self::default()
        }
    }

    fn wanted(&self, mut question: Question, copies: &[(String, Files)]) -> Result<Question> {
        let settings = &mut question.settings;
        settings.allow.retain(|_| !self.no_allow);
        settings.files.retain(|file, _| {
            let is_removed = match file {
                File::TlsCert | File::TlsKey | File::TlsCa => self.no_tls,
                File::ChapPassword => self.no_chap,
                File::Environment => self.no_env,
            };
            !is_removed && self.options.paths().all(|(given, _)| given != *file)
        });
        settings.fill(&self.name, copies)?;
        // Not for `create`, which must be able to recover an old backup.
        for (_, path) in self.options.paths().filter(|(file, _)| matches!(file, File::TlsCert | File::TlsCa))
        {
            tls::check_dates(path, 0)?;
        }
        question.settings = self.options.over(question.settings)?;
        match (&self.image, &mut question.kind) {
            (Some(image), Kind::Container(container)) => container.image.clone_from(image),
            (Some(_), _) => bail!("--image applies only to a container"),
            (None, _) => {}
        }
        settings::check(&question).map(|()| question)
    }
}

pub fn run(args: &Args) -> Result<()> {
    let (name, local) = (&args.name, Node::local()?);
    let removes = args.no_allow || args.no_tls || args.no_chap || args.no_env;
    let sets =
        args.image.is_some() || !args.options.allow.is_empty() || args.options.paths().next().is_some();
    ensure!(sets || removes, "no setting was given; see 'palisade service set --help'");
    let pacemaker = Pacemaker(&local);
    let (nodes, cib, service) = lock(pacemaker, "set", name)?;
    let status = pacemaker.quorate_status()?;
    service.check_managed(&status)?;
    let replicas = nodes.only(|node| service.replicas.iter().any(|replica| replica == node));
    let copies = read_files(&replicas, name)?;
    let address = service.definition(&cib).ip.as_deref().map(Address::parse).transpose()?;
    let mut old = Question { address, ..service.question(&cib)? };
    let new = args.wanted(old.clone(), &copies)?;
    // This command may be the one that replaces a lost file.
    let _ = old.settings.fill(name, &copies);
    let before = edit::copy_of(&cib, &service.group)?;
    let after = edited(&cib, before.clone(), &old, &new)?;
    let is_current =
        |files: &Files| new.settings.files.iter().all(|(file, wanted)| files.get(file) == Some(wanted));
    let prune = |kept: &Question| {
        everywhere(&replicas, Task::PruneFiles(name.clone(), kept.settings.files.keys().copied().collect()))
    };
    if (&old.settings, &old.kind) == (&new.settings, &new.kind)
        && !service.is_held
        && copies.iter().all(|(_, files)| is_current(files))
    {
        if !service.is_stopped && service.failures(&status).next().is_none() {
            service.wait_started(pacemaker, &status)?;
        }
        outln!("{name}: already has these settings");
        dry_run::stop(|| None)?;
        return prune(&new);
    }
    check_ready(&nodes, &service, &new)?;
    if let Some(node) = service.runs_on(&status) {
        check_restart(&new, node, node)?;
    }

    let then = if service.is_stopped { "stay stopped" } else { "restart" };
    dry_run::stop(|| [format!("{name}: would get the new settings, and {then}")])?;
    nodes.claim(Some(name), &Parties::of_cluster(&nodes))?;
    let change = |question, group| {
        while_stopped(pacemaker, &service, || install(pacemaker, &replicas, question, group))
    };
    match change(&new, &after) {
        Ok(Some(node)) => {
            outln!("{name}: changed, and restarted on {node}");
            warn_of_refused_clients(nodes.get(&node)?, &new);
        }
        Ok(None) => outln!("{name}: changed; it is stopped"),
        Err(why) => {
            // PostgreSQL keeps the member, which takes its lines out of pg_hba.conf again.
            let former =
                if old.kind == Kind::Postgresql { edited(&cib, after.clone(), &new, &old)? } else { before };
            // The new settings were at fault, not the nodes.
            let earlier = failed_starts::current(&service, &status);
            let mut blameless = service.replicas.iter().filter(|node| !earlier.contains_key(*node));
            let restored = change(&old, &former).and_then(|_| {
                blameless.try_for_each(|node| service::failed_starts::forget(pacemaker, &service, node))
            });
            let outcome = match restored.and_then(|()| prune(&old)) {
                Ok(()) => anyhow!("rolled back; '{name}' has its former settings"),
                Err(why) => why.context(format!(
                    "the rollback failed too; 'palisade service show {name}' has the settings in force, and 'logs {name}' the cause"
                )),
            };
            bail!(Errors::from(why).and(outcome));
        }
    }
    prune(&new)
}

fn install(pacemaker: Pacemaker<'_>, replicas: &Nodes, question: &Question, wanted: &Element) -> Result<()> {
    everywhere(replicas, Task::InstallFiles(question.clone()))?;
    let mut group = edit::copy_of(&pacemaker.cib()?, wanted.id().unwrap_or_default())?;
    group.children.retain(|child| child.name != "primitive");
    group.children.extend(wanted.named("primitive").cloned());
    pacemaker.replace("resources", group.to_xml())
}

/// The group with the new settings in place of the old ones.
fn edited(cib: &Cib, mut group: Element, old: &Question, new: &Question) -> Result<Element> {
    let former = ServerParameter::of(old);
    if let Some(wanted) = ServerParameter::of(new).filter(|wanted| Some(wanted) != former.as_ref()) {
        let server = edit::member(&mut group, &wanted.member)?;
        let current = cib.parameter(server, wanted.name).unwrap_or_default();
        // Replacing a list of clients that was narrowed by hand would admit others.
        ensure!(
            old.settings.allow != new.settings.allow
                || former.as_ref().is_none_or(|former| former.is_replaceable(current)),
            "'{}' of {} was changed by hand; name the clients with --allow",
            wanted.name,
            wanted.member
        );
        let value = wanted.value(current, former.as_ref());
        edit::set_pair(server, PARAMETERS, wanted.name, &value);
    }
    if let Kind::Container(container) = &new.kind {
        edit::set_pair(
            edit::member(&mut group, &id("container", &new.name))?,
            PARAMETERS,
            "image",
            &container.image,
        );
    }
    if new.kind == Kind::Nfs {
        nfs::replace_exports(cib, &mut group, old, new)?;
    }
    let (member, after) = settings::member(new);
    ensure!(
        cib.resource(&member.id).is_none_or(|found| found.get("type") == Some(cib::ACCESS_AGENT)),
        "the cluster already has a resource '{}'; rename it",
        member.id
    );
    let element = Element::parse(&xml::primitive(&member, pacemaker::roles()))?;
    if let Ok(found) = edit::member(&mut group, &member.id) {
        found.children.retain(|child| child.name != PARAMETERS);
        found.children.extend(element.named(PARAMETERS).cloned());
    } else if !new.settings.is_empty() {
        let index =
            group.children.iter().position(|one| one.id() == Some(&after)).map_or(0, |index| index + 1);
        group.children.insert(index, element);
    }
    Ok(group)
}
