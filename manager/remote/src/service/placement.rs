//! Makes a service follow its volume to other nodes.

use anyhow::{Result, anyhow};
use palisade_node::cib::meta;
use palisade_node::example::catalogue;
use palisade_node::example::cluster::{Cluster, Constraint};
use palisade_node::example::volume::Volume;
use palisade_node::message::Task;
use palisade_node::pacemaker::Tool;
use palisade_node::service as local;
use palisade_node::service::in_cluster::{ACTION_TIMEOUT, FENCE_PREFIX, Service};
use palisade_node::service::kind::{self, Kind};
use palisade_node::service::requirements::{self, Findings, Question};
use palisade_node::state;
use palisade_pacemaker::cib::Cib;
use palisade_ui::Errors;
use palisade_volume::config::edit;

use super::sessions::read_files;
use crate::nodes::{self, Node, Nodes};
use crate::pacemaker::Pacemaker;
use crate::service::Control;
use crate::view::View;

/// Has Pacemaker demote the volume if it manages its service on that node. Returns whether it does.
pub fn demote_if_managed(node: &Node, name: &str, nodes: &Nodes) -> Result<bool> {
    let pacemaker = Pacemaker(node);
    let find = || {
        let service = Service::find(&pacemaker.cib()?, name)?;
        service.check_managed(&pacemaker.quorate_status()?)?;
        anyhow::Ok(service)
    };
    match find() {
        Ok(service) => demote(pacemaker, &service, nodes).map(|()| true),
        Err(_) => Ok(false),
    }
}

fn demote(pacemaker: Pacemaker<'_>, service: &Service, nodes: &Nodes) -> Result<()> {
    let name = &service.name;
    service.check_managed(&pacemaker.quorate_status()?)?;
    anyhow::ensure!(
        service.is_stopped,
        "the service '{name}' uses the volume; run 'palisade service stop {name}' first"
    );
    service.set_role(pacemaker, &service.clone, "Unpromoted")?;
    pacemaker.wait(&format!("the demotion of '{name}'"), ACTION_TIMEOUT, |_| {
        let replicas = nodes.sessions.iter().filter(|node| service.replicas.contains(&node.name));
        let states: Vec<_> = replicas.map(|node| nodes::state(node, name)).collect::<Result<_>>()?;
        Ok((!states.iter().flatten().any(state::is_in_use)).then_some(()))
    })
}

/// The service of a volume, through a node that has both.
pub struct ServiceNodes<'v> {
    view: &'v View,
    /// A replica in the cluster.
    model: &'v Node,
    cib: Cib,
    service: Service,
}

impl<'v> ServiceNodes<'v> {
    pub fn of(view: &'v View) -> Result<Self> {
        let mut reasons = Errors::default();
        for (host, _) in view.files.iter().filter(|(host, _)| view.layout.is_replica(host)) {
            let model = view.nodes.get(host)?;
            let pacemaker = Pacemaker(model);
            if let Some(cib) = reasons.ok(pacemaker.quorate_status().and_then(|_| pacemaker.cib())) {
                let service = Service::find(&cib, view.name())?;
                if service.replicas.contains(host) {
                    return Ok(Self { view, model, service, cib });
                }
            }
        }
        Err(reasons
            .and(anyhow!("no node that can run the service '{}' is in a quorate cluster", view.name()))
            .into())
    }

    /// What `palisade service create` asked of the first nodes.
    fn question(&self) -> Result<Question> {
        let mut question = self.service.question(&self.cib)?;
        if let Kind::Guest(definition) = &mut question.kind {
            *definition =
                self.model.request(&Task::Service(local::Task::ReadGuest(question.name.clone())))?;
        }
        if !question.settings.is_empty() {
            question.settings.fill(&question.name, &read_files(&self.view.nodes, &question.name)?)?;
        }
        Ok(question)
    }

    /// Fails for all that a node lacks to run the service.
    pub fn check_can_run(&self, host: &str) -> Result<()> {
        let question = self.question()?;
        let ask =
            |node: &Node| node.request::<Findings>(&Task::Service(local::Task::Inspect(question.clone())));
        let (model, new) = (ask(self.model)?, ask(self.view.nodes.get(host)?)?);
        let mut reasons = new.errors(host);
        reasons.extend(requirements::mismatches(&question.kind, (&self.model.name, &model), (host, &new)));
        reasons.check()
    }

    /// Lets Pacemaker run the service on the nodes of this resource file, and returns when it has left all others.
    pub fn place(&self, text: &str) -> Result<()> {
        let (pacemaker, service, name) = (Pacemaker(self.model), &self.service, self.view.name());
        let volume = Volume::of_text(name, edit::section(name, text)?)?;
        let is_new = |host: &str| {
            volume.nodes.iter().any(|node| node.name == host && !node.is_diskless) && host != self.model.name
        };
        self.view.nodes.chosen::<bool>(is_new, &Task::Service(local::Task::Install(self.question()?)))?;
        let count = volume.nodes.len();
        let clone = self.cib.resource(&service.clone);
        let before = clone.and_then(|clone| meta(clone, "clone-max")?.parse::<usize>().ok()).unwrap_or(0);
        let set_count = || {
            let args =
                ["--resource", &service.clone, "--meta", "--set-parameter", "clone-max", "--parameter-value"];
            pacemaker.run(Tool::CrmResource, &[&args[..], &[&count.to_string()]].concat()).map(drop)
        };
        if count > before {
            set_count()?;
        }
        // First, so that a new diskless node is never promoted.
        let bans: Vec<Constraint> = catalogue::never_promoted(&volume).collect();
        let stale: Vec<&str> = self
            .cib
            .configuration("constraints")
            .into_iter()
            .flat_map(|all| &all.children)
            .filter_map(|constraint| constraint.id())
            .filter(|id| id.starts_with(&service.ban_prefix()) && !bans.iter().any(|ban| ban.id() == *id))
            .collect();
        pacemaker.load(&Cluster { constraints: bans, ..Cluster::default() })?;
        for id in service.resources().rev() {
            pacemaker.replace_constraint(&kind::only_on(id, &volume, id != service.clone))?;
        }
        pacemaker.wait(&format!("'{name}' to leave its former nodes"), ACTION_TIMEOUT, |status| {
            let is_placed = |host: &str| volume.nodes.iter().any(|node| node.name == host);
            Ok(status
                .active(&service.replica)
                .all(|one| one.node.as_deref().is_some_and(is_placed))
                .then_some(()))
        })?;
        if !stale.is_empty() {
            pacemaker.remove(&stale)?;
        }
        // A node that had this service before may still be barred by a failure from then.
        let status = pacemaker.status()?;
        let is_added =
            |node: &str| !service.replicas.iter().any(|known| known == node) || self.view.is_joining(node);
        if service.failures(&status).any(|failure| is_added(&failure.node)) {
            service.clear_failures(pacemaker, &status)?;
        }
        if count < before { set_count() } else { Ok(()) }
    }

    /// Has Pacemaker demote the volume of a stopped service, until `palisade service start`.
    pub fn demote(&self) -> Result<()> {
        demote(Pacemaker(self.model), &self.service, &self.view.nodes)
    }

    /// Removes the constraint that the fence handler placed when a node left. No resync with that node will ever do so.
    pub fn unfence(&self) -> Result<()> {
        let (pacemaker, name) = (Pacemaker(self.model), self.view.name());
        let id = format!("{FENCE_PREFIX}{name}-{}", self.service.clone);
        let Some(constraint) = self.cib.constraint(&id) else { return Ok(()) };
        let is_whole = || {
            let states = self.view.again()?.replica_states();
            let are_current = states.iter().all(|(_, state)| state::all_up_to_date(state));
            anyhow::Ok(states.len() == self.view.layout.replicas().count() && are_current)
        };
        if is_whole()? {
            pacemaker.remove(&[&id])?;
            // The handler would have relied on it for a replica that failed just now.
            if !is_whole().unwrap_or(false) {
                pacemaker.merge("constraints", constraint.to_xml())?;
            }
        }
        Ok(())
    }
}
