//! A volume as the nodes that are up have it, and the changes of its configuration on all its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use palisade_control::{DiskState, ResourceStatus, Role};
use palisade_node::action::{Action, Update};
use palisade_node::example::volume::Volume;
use palisade_node::interrupted;
use palisade_node::message::{Facts, Task};
use palisade_node::pending::Task as Step;
use palisade_node::reports::Reports;
use palisade_node::state::{is_connected, is_up_to_date};
use palisade_node::tool::POLL_INTERVAL;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_os::Deadline;
pub use palisade_plan::health::{has_quorum, is_cut_off};
use palisade_ui::{Errors, notice};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::{Layout, Member};
use palisade_volume::config::{is_local, load_layout};
use palisade_volume::guard::check;
use palisade_volume::guard::restore::Restore;

use crate::enrol::Parties;
use crate::nodes::{Absent, Node, Nodes};
use crate::operation::Holder;
use crate::{catalog, leftovers, pending};

/// With the default `ping-int`, an engine notices within this time that a peer has died.
const LOSS_TIMEOUT: Duration = Duration::from_secs(15);

/// The nodes that a command has to reach, unless they are down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Required {
    /// Also every replica, which a change must not leave behind.
    Replicas,
    Primaries,
}

/// A snapshot of the volume. After a change, [`View::again`] gives the new one.
pub struct View {
    /// The sessions, which may include nodes that are not members.
    pub nodes: Nodes,
    unreachable: Absent,
    required: Required,
    pub layout: Layout,
    /// The file of the first node that has the finished volume.
    pub text: String,
    /// The files of all such nodes.
    pub files: Vec<(String, String)>,
    /// Of the members that are up.
    pub facts: Vec<(String, Facts)>,
    /// Of the members on which an engine runs it.
    pub states: Vec<(String, ResourceStatus)>,
}

impl View {
    /// Locks the nodes of a volume of this node, and `more`, which have to be up.
    pub fn lock(name: &str, more: &[&str], what: &str) -> Result<Self> {
        Self::lock_as(name, more, &lock_holder(what, name))
    }

    /// The same for a command other than `palisade volume`.
    pub fn lock_as(name: &str, more: &[&str], holder: &Holder) -> Result<Self> {
        Self::lock_via(name, &[], more, holder)
    }

    /// The same for a volume of this node or of one of the nodes `via`.
    pub fn lock_via(name: &str, via: &[String], more: &[&str], holder: &Holder) -> Result<Self> {
        Self::lock_requiring(Required::Replicas, name, via, more, holder)
    }

    /// Locks the nodes for a command that only reads the volume, and can skip a Secondary that it cannot reach.
    pub fn lock_to_read(name: &str, holder: &Holder) -> Result<Self> {
        Self::lock_requiring(Required::Primaries, name, &[], &[], holder)
    }

    fn lock_requiring(
        required: Required,
        name: &str,
        via: &[String],
        more: &[&str],
        holder: &Holder,
    ) -> Result<Self> {
        let mut hosts = find_layout(name, via)?.hosts();
        loop {
            let names = hosts.iter().cloned().chain(more.iter().map(|host| (*host).to_owned())).collect();
            let (nodes, absent) = Nodes::available(&names, holder)?;
            if let Some((node, reason)) = absent.iter().find(|(node, _)| more.contains(&node.as_str())) {
                bail!("{node}: {reason}");
            }
            // Another command may have changed it while this one waited for the locks.
            let layout = find_layout(name, via)?;
            if layout.hosts().is_subset(&hosts) {
                leftovers::check(&nodes, name)?;
                check_not_left_behind(&nodes, &layout)?;
                let view = Self::read(required, &nodes, &absent, &layout)?;
                view.absent().for_each(|member| notice(&view.why_absent(&member.host)));
                return Ok(view);
            }
            hosts.extend(layout.hosts());
        }
    }

    /// Reads the volume from the members of `layout` that are among the locked `nodes`.
    pub fn of(nodes: &Nodes, unreachable: &Absent, layout: &Layout) -> Result<Self> {
        Self::read(Required::Replicas, nodes, unreachable, layout)
    }

    fn read(required: Required, nodes: &Nodes, unreachable: &Absent, layout: &Layout) -> Result<Self> {
        let name = &layout.name;
        let is_member = |host: &str| layout.member(host).is_some();
        let mut facts =
            nodes.chosen::<Facts>(is_member, &Task::Inspect { name: name.clone(), disk: None })?;
        facts.sort_by_key(|(node, _)| layout.members.iter().position(|member| member.host == *node));
        check_same_volume(layout, &facts)?;
        let has_it = |host: &str| facts.iter().any(|(node, facts)| node == host && facts.volume.is_some());
        let is_joining = |host: &str| {
            facts.iter().any(|(node, facts)| {
                node == host && facts.unfinished.as_ref().is_some_and(|begun| !begun.is_committed)
            })
        };
        let files = nodes.chosen::<(String, String)>(has_it, &Task::ReadConfig { name: name.clone() })?;
        let mut files: Vec<_> = files.into_iter().map(|(node, (_, text))| (node, text)).collect();
        files.sort_by_key(|(node, _)| is_joining(node));
        let (_, text) =
            files.first().cloned().with_context(|| format!("no node of '{name}' is reachable"))?;
        files.retain(|(node, _)| !is_joining(node));
        let layout = edit::read(name, &text).unwrap_or_else(|_| layout.clone());
        let (nodes, unreachable) = (nodes.only(|_| true), unreachable.clone());
        let mut view = Self { nodes, unreachable, required, layout, text, files, facts, states: Vec::new() };
        view.await_losses()?;
        Ok(view)
    }

    pub fn again(&self) -> Result<Self> {
        let first = self.files.iter().filter(|(node, _)| self.nodes.has(node));
        let task = Task::Inspect { name: self.name().to_owned(), disk: None };
        let mut layouts = first
            .filter_map(|(node, _)| self.nodes.get(node).ok()?.request::<Facts>(&task).ok()?.volume?.ok());
        Self::read(
            self.required,
            &self.nodes,
            &self.unreachable,
            &layouts.next().unwrap_or_else(|| self.layout.clone()),
        )
    }

    /// Reads the states. Fails if a required node is unreachable for commands but still replicates.
    fn await_losses(&mut self) -> Result<()> {
        let deadline = Deadline::after(LOSS_TIMEOUT);
        loop {
            let (task, is_over) = (Task::Status { name: self.name().to_owned() }, deadline.is_over());
            let states = self.nodes.chosen::<Option<ResourceStatus>>(|host| self.has_volume(host), &task)?;
            self.states = states.into_iter().filter_map(|(node, state)| Some((node, state?))).collect();
            let is_primary = |host: &str| {
                let mut peers = self.states.iter().flat_map(|(_, state)| &state.connections);
                peers.any(|peer| peer.name == host && peer.peer_role == Role::Primary)
            };
            // Until then, a replica may have died, and would hold up the writes.
            let awaits_replicas = self.required == Required::Replicas || !is_over;
            let is_needed =
                |member: &&Member| awaits_replicas && member.disk.is_some() || is_primary(&member.host);
            let Some(alive) = self.absent().filter(is_needed).find(|member| self.is_seen(&member.host))
            else {
                return Ok(());
            };
            if is_over && !self.unreachable.contains_key(&alive.host) {
                bail!(
                    "{} replicates '{}', but is not in this node's resource file; see 'palisade status'",
                    alive.host,
                    self.name()
                );
            }
            if is_over {
                bail!(
                    "{}, but it is up and replicates '{}'; start its manager, or fix ssh",
                    self.why_absent(&alive.host),
                    self.name()
                );
            }
            deadline.sleep(POLL_INTERVAL);
        }
    }

    pub fn name(&self) -> &str {
        &self.layout.name
    }

    /// The members that are unreachable.
    pub fn absent(&self) -> impl Iterator<Item = &Member> {
        self.layout.members.iter().filter(|member| !self.nodes.has(&member.host))
    }

    /// The sessions with the replicas that are up.
    pub fn replicas(&self) -> Nodes {
        self.nodes.only(|host| self.layout.is_replica(host) && self.has_volume(host))
    }

    pub fn absent_replicas(&self) -> BTreeSet<String> {
        self.absent().filter(|member| member.disk.is_some()).map(|member| member.host.clone()).collect()
    }

    fn why_absent(&self, host: &str) -> String {
        format!("{host} is unreachable ({})", self.unreachable.get(host).map_or("no session", String::as_str))
    }

    /// Whether a node is up and has the volume in its configuration.
    pub fn has_volume(&self, host: &str) -> bool {
        self.facts.iter().any(|(node, facts)| node == host && facts.volume.is_some())
    }

    /// Whether a command has begun to change the volume on a node.
    pub fn is_joining(&self, host: &str) -> bool {
        self.facts.iter().any(|(node, facts)| node == host && facts.unfinished.is_some())
    }

    /// Whether a replica's backing disk no longer exists, and its engine does not hold it open.
    pub fn has_lost_disk(&self, host: &str) -> bool {
        let is_attached =
            |state: &ResourceStatus| state.devices.iter().any(|one| one.disk_state != DiskState::Diskless);
        self.facts.iter().any(|(node, facts)| node == host && facts.is_disk_missing)
            && !self.state(host).is_some_and(is_attached)
    }

    /// Whether any engine is connected to a node.
    pub fn is_seen(&self, host: &str) -> bool {
        self.states.iter().any(|(_, state)| is_connected(state, host))
    }

    pub fn state(&self, host: &str) -> Option<&ResourceStatus> {
        self.states.iter().find(|(node, _)| node == host).map(|(_, state)| state)
    }

    pub fn replica_states(&self) -> Vec<(String, ResourceStatus)> {
        self.states.iter().filter(|(node, _)| self.layout.is_replica(node)).cloned().collect()
    }

    pub fn is_service(&self) -> bool {
        edit::has_service_options(self.name(), &self.text)
    }

    /// Whether it has the options of a service that no cluster runs, as after `cluster destroy --local --force`.
    pub fn is_orphaned_service(&self) -> bool {
        let site = self.layout.main_site();
        let mut members =
            self.facts.iter().filter(|(node, facts)| facts.volume.is_some() && site.member(node).is_some());
        // An asynchronous replica is never in the cluster, so it cannot tell.
        self.is_service()
            && members.next().is_some()
            && self.facts.iter().all(|(_, facts)| !facts.is_in_cluster)
    }

    pub fn reports(&self) -> Reports {
        Reports::new(&self.layout, &self.facts, &self.states)
    }

    /// A replica that has every write and quorum, other than `except`.
    pub fn current_replica(&self, except: &[&str]) -> Result<&str> {
        let (name, reports) = (self.name(), self.reports());
        let health = reports.health();
        let is_current = |(node, state): &&(String, ResourceStatus)| {
            !except.contains(&node.as_str()) && !state.is_asynchronous() && health.has_all_writes(node)
        };
        let found =
            self.states.iter().filter(is_current).min_by_key(|(_, state)| state.role != Role::Primary);
        let learner = self.states.iter().find(|(node, state)| {
            !except.contains(&node.as_str()) && state.is_asynchronous() && is_up_to_date(state)
        });
        let fix = match learner {
            Some((node, _)) => format!("switch sites first, with 'palisade volume promote {name} {node}'"),
            None => format!("see 'palisade explain {name}'"),
        };
        let besides =
            except.iter().find(|host| self.layout.is_replica(host)).map(|host| format!(" other than {host}"));
        found.map(|(node, _)| node.as_str()).with_context(|| {
            format!(
                "no reachable node{} has a current copy of '{name}' and quorum; {fix}",
                besides.unwrap_or_default()
            )
        })
    }

    /// Whether a current replica is connected to `host`, and so has all its writes. Fails if there is no other current one.
    pub fn has_equal_copy(&self, host: &str) -> Result<bool> {
        Ok(self.state(self.current_replica(&[host])?).is_some_and(|state| is_connected(state, host)))
    }

    /// Whether a scrub has found differences between the replicas, and cannot tell which is right.
    pub fn has_undecided_data(&self) -> bool {
        let devices = self.states.iter().flat_map(|(_, state)| &state.devices);
        devices.filter_map(|device| device.scrub.as_ref()).any(|scrub| scrub.progress.undecided_bytes() > 0)
    }

    /// Two replicas between which a verify has found a difference that is not resolved. The second one may be down.
    pub fn verify_difference(&self) -> Option<(&str, &str)> {
        self.states.iter().find_map(|(node, state)| {
            let differing = &state.obstacles.verify_differences;
            let peer = state.connections.iter().find(|peer| differing.contains(&peer.peer_node_id))?;
            Some((node.as_str(), peer.name.as_str()))
        })
    }

    /// Fails if a command was interrupted on a member.
    pub fn check_finished(&self) -> Result<()> {
        self.check_not_half_written().and_then(|()| self.check_no_intent())
    }

    /// The restore that was interrupted, if any.
    pub fn restore(&self) -> Option<&Restore> {
        self.facts.iter().find_map(|(_, facts)| facts.restore.as_ref())
    }

    pub fn check_not_half_written(&self) -> Result<()> {
        check_finished_on(self.name(), &self.facts)
    }

    /// Fails if a command that creates or removes a replica was interrupted on a member.
    pub fn check_no_intent(&self) -> Result<()> {
        let begun = self.facts.iter().find_map(|(node, facts)| Some((node, facts.unfinished.as_ref()?)));
        begun.map_or(Ok(()), |(node, begun)| Err(interrupted::refusal(node, begun)))
    }

    /// Fails if the unreachable nodes could be using and changing the volume without the others.
    pub fn check_may_change(&self) -> Result<()> {
        let absent: Vec<&str> = self.absent().map(|member| member.host.as_str()).collect();
        if !absent.is_empty()
            && self.states.iter().any(|(_, state)| state.is_asynchronous())
            && self
                .states
                .iter()
                .all(|(_, state)| state.obstacles.rosters.values().all(|roster| roster.usable.is_empty()))
        {
            bail!(
                "only asynchronous replicas of '{}' are reachable, and {} may be using it; run the command there, or see 'palisade volume promote'",
                self.name(),
                absent.join(", ")
            );
        }
        if absent.len() * 2 > self.layout.members.len()
            && !self.states.iter().any(|(_, state)| has_quorum(state))
        {
            bail!(
                "most nodes of '{0}' are unreachable ({1}), and may be using it; run the command on one of them, or see \
                 'palisade explain {0}' if they are lost",
                self.name(),
                absent.join(", ")
            );
        }
        Ok(())
    }

    /// As [`Self::check_may_change`], for a change that cannot be undone. Half of the nodes can keep quorum.
    pub fn check_may_destroy(&self) -> Result<()> {
        self.check_may_change()?;
        let absent: Vec<&str> = self.absent().map(|member| member.host.as_str()).collect();
        if absent.len() * 2 == self.layout.members.len()
            && self.uses_quorum()
            && !self.states.iter().any(|(_, state)| has_quorum(state))
        {
            bail!(
                "'{0}' has no quorum here, and the unreachable nodes ({1}) may be using it; run the command on one of them. If they are lost for good, run 'palisade volume set {0} quorum=off --force' first",
                self.name(),
                absent.join(", ")
            );
        }
        Ok(())
    }

    /// Gets the majority's agreement that this command changes the volume.
    pub fn claim(&self) -> Result<()> {
        self.nodes.claim(Some(self.name()), &Parties::of_volume(&self.layout))
    }

    /// Claims the volume, and changes its entry in the record.
    pub fn edit_entry(&self, edit: palisade_record::volume::Edit) -> Result<()> {
        self.claim().and_then(|()| self.nodes.update_entry(&catalog::update(&self.layout, edit)))
    }

    /// Lets a node be removed that an interrupted command was adding.
    pub fn abandon_join(&mut self, node: &str) {
        self.facts.iter_mut().filter(|(host, _)| host == node).for_each(|(_, facts)| facts.unfinished = None);
    }

    /// Fails unless the resource is the same on all nodes, apart from comments and layout.
    pub fn check_agreed(&self) -> Result<()> {
        let (name, words) = (self.name(), edit::words(self.name(), &self.text)?);
        let first = self.files.first().map_or("", |(node, _)| node);
        let others =
            self.files.iter().filter(|(_, text)| edit::words(name, text).ok().as_ref() != Some(&words));
        let error = |(node, _): &(String, String)| {
            anyhow!(
                "{node}: the configuration of '{name}' differs from that on {first}; copy the correct file to all nodes, \
                 or run 'palisade manager resolve {name} --keep NODE'"
            )
        };
        others.map(error).collect::<Errors>().check().or_else(|why| {
            let mut changes =
                pending::collect(&self.nodes).into_iter().filter(|one| one.action.volume() == Some(name));
            changes.try_for_each(|change| change.check_no_conflict()).and(Err(why))
        })
    }

    /// Whether the resource or the `common` section has `tls yes`.
    pub fn uses_tls(&self, text: &str) -> bool {
        let inherits =
            self.facts.iter().any(|(_, facts)| facts.common.contains(&("tls".to_owned(), "yes".to_owned())));
        let own = edit::section(self.name(), text).and_then(|section| Volume::of_text(self.name(), section));
        own.is_ok_and(|own| if own.sets("net", "tls") { own.has("net", "tls", "yes") } else { inherits })
    }

    /// Whether the resource or the `common` section turns quorum on.
    pub fn uses_quorum(&self) -> bool {
        let mut common = self.facts.iter().flat_map(|(_, facts)| &facts.common);
        let inherits = common.any(|(option, value)| option == "quorum" && value != "off");
        let own = edit::section(self.name(), &self.text).and_then(|text| Volume::of_text(self.name(), text));
        own.is_ok_and(|own| {
            if own.sets("options", "quorum") { !own.has("options", "quorum", "off") } else { inherits }
        })
    }

    /// The change that these edits make.
    pub fn update(&self, edits: Vec<Edit>) -> Result<Update> {
        let name = self.name();
        let text = edit::apply(name, &self.text, &edits)?;
        Ok(Update {
            volume: name.to_owned(),
            before: edit::words(name, &self.text)?,
            after: edit::words(name, &text)?,
            members: edit::read(name, &text)?.hosts(),
            also_before: Vec::new(),
            keeps_disk: false,
            generations: None,
            needs_certificates: self.uses_tls(&text),
            edits,
            own_edits: BTreeMap::new(),
        })
    }

    /// Stores a change for all members except `skipped`, and applies it on those that are up.
    pub fn change(&self, summary: &str, update: Update, skipped: Option<&str>) -> Result<()> {
        let mut change =
            pending::store(&self.nodes, summary, Action::Update(update), self.hosts_but(skipped))?;
        pending::apply(&self.nodes, &mut change)
    }

    /// As [`Self::change`], but if a node fails, all get their old resource back.
    pub fn change_or_revert(&self, summary: &str, update: Update, skipped: Option<&str>) -> Result<()> {
        let name = self.name();
        let restore = |text: &str| anyhow::Ok(vec![Edit::Restore(edit::section(name, text)?.to_owned())]);
        let own_edits = self.files.iter().map(|(node, text)| Ok((node.clone(), restore(text)?)));
        let undo = Update {
            before: update.after.clone(),
            own_edits: own_edits.collect::<Result<_>>()?,
            ..self.update(restore(&self.text)?)?
        };
        let mut change =
            pending::store(&self.nodes, summary, Action::Update(update), self.hosts_but(skipped))?;
        let Err(why) = pending::apply(&self.nodes, &mut change) else { return Ok(()) };
        let summary = format!("undo '{summary}'");
        let undo = pending::store_instead(
            &self.nodes,
            &summary,
            Action::Update(undo),
            self.hosts_but(skipped),
            vec![change],
        );
        bail!(Errors::from(why).and(match undo.map(|mut undo| pending::apply(&self.nodes, &mut undo)) {
            Ok(Ok(())) => anyhow!("rolled back; '{name}' is unchanged"),
            Ok(Err(why)) => anyhow!("the rollback is pending ({why:#}); see 'palisade status'"),
            Err(why) => anyhow!("the change stays pending, because it cannot be rolled back: {why:#}"),
        }))
    }

    fn hosts_but(&self, skipped: Option<&str>) -> BTreeSet<String> {
        self.layout.hosts().into_iter().filter(|host| Some(host.as_str()) != skipped).collect()
    }

    /// Stores a change for the members that are unreachable. The caller changes the others.
    pub fn postpone(&self, summary: &str, action: Action) -> Result<()> {
        let absent: BTreeSet<String> = self.absent().map(|member| member.host.clone()).collect();
        if !absent.is_empty() {
            pending::store(&self.nodes, summary, action, absent)?;
            self.report_pending();
        }
        Ok(())
    }

    /// The change that deletes the volume as it is now.
    pub fn deletion(&self) -> Result<Action> {
        let (volume, before) = (self.name().to_owned(), edit::words(self.name(), &self.text)?);
        Ok(Action::Delete { volume, before, generations: Some(self.generations()) })
    }

    /// The data generations that the replicas know. One that cannot answer only makes the absent nodes more careful.
    pub fn generations(&self) -> BTreeSet<u64> {
        let task = Task::Pending(Step::Generations(self.name().to_owned()));
        self.replicas()
            .survey::<Vec<u64>>(&task, &mut Errors::default())
            .into_iter()
            .flat_map(|(_, uuids)| uuids)
            .collect()
    }

    pub fn report_pending(&self) {
        report_pending(self.absent().map(|member| &member.host));
    }
}

/// The volume as this node has it, or else as the first of the nodes `via` or of those in the record does.
pub fn find_layout(name: &str, via: &[String]) -> Result<Layout> {
    let ask = |host: &String| {
        let task = Task::Inspect { name: name.to_owned(), disk: None };
        Node::connect(host, CONNECT_TIMEOUT).ok()?.request::<Facts>(&task).ok()?.volume?.ok()
    };
    load_layout(name).or_else(|why| {
        via.iter().find_map(ask).or_else(|| catalog::locate(name).iter().find_map(ask)).ok_or(why)
    })
}

pub fn report_pending<'h>(hosts: impl IntoIterator<Item = &'h String>) {
    for host in hosts {
        notice(&format!("{host}: gets this change when it is reachable again"));
    }
}

/// Fails on a node that was taken out of the volume while it was down, and has not been told.
fn check_not_left_behind(nodes: &Nodes, layout: &Layout) -> Result<()> {
    let name = &layout.name;
    let task = Task::Inspect { name: name.clone(), disk: None };
    let facts = nodes.chosen::<Facts>(|host| layout.member(host).is_some(), &task)?;
    check_same_volume(layout, &facts)?;
    let is_member = facts.iter().any(|(node, facts)| is_local(node) && facts.unfinished.is_none());
    let includes = |(node, facts): &&(String, Facts)| {
        !is_local(node) && matches!(facts.volume, Some(Ok(_))) && !excludes_this_node(facts)
    };
    let excluding = facts.iter().find(|(_, facts)| is_member && excludes_this_node(facts));
    match (excluding, facts.iter().find(includes)) {
        (Some((node, _)), Some((other, _))) => bail!(
            "'{name}' on {node} does not include this node, but on {other} it does; see 'palisade status'"
        ),
        (Some((node, _)), None) => bail!(
            "'{name}' on {node} does not include this node; run the command there. 'palisade volume delete {name}' here removes only the local copy"
        ),
        (None, _) => Ok(()),
    }
}

/// As [`View::check_not_half_written`], by the facts of the volume's nodes.
pub fn check_finished_on(volume: &str, facts: &[(String, Facts)]) -> Result<()> {
    facts.iter().try_for_each(|(_, facts)| check(volume, facts.restore.as_ref(), facts.is_merging))
}

/// Fails for each node whose resource of this name is another volume.
pub fn check_same_volume(layout: &Layout, nodes: &[(String, Facts)]) -> Result<()> {
    let is_other = |found: &Result<Layout, String>| !found.as_ref().is_ok_and(|found| layout.is_same(found));
    let others = nodes.iter().filter(|(_, facts)| facts.volume.as_ref().is_some_and(is_other));
    others
        .map(|(node, _)| {
            anyhow!("{node}: '{}' is a different volume on that node; refusing to modify it", layout.name)
        })
        .collect::<Errors>()
        .check()
}

pub fn lock_holder(what: &str, name: &str) -> Holder {
    Holder::new(&format!("volume {what}")).of(&[name])
}

/// Whether a node has a finished volume that this node is no part of. Then this node has only the remains of a move or of an
/// earlier volume of that name.
pub fn excludes_this_node(facts: &Facts) -> bool {
    let excludes = |layout: &Layout| !layout.members.iter().any(|member| is_local(&member.host));
    facts.unfinished.is_none()
        && facts.volume.as_ref().is_some_and(|volume| volume.as_ref().is_ok_and(excludes))
}
