//! Commands that need the front ends before or after the core: promote, demote, down.
//!
//! A promotion is answered when the device nodes exist. A demotion first removes the nodes, which fails
//! while somebody uses them, and only then asks the core.

use crate::control::ReplyTo;
use crate::core_api::{AdminError, Command, NodeId, Time, VolumeNr};
use crate::engine::Engine;
use crate::front::device::{Node, NodeState};
use palisade_control::{ConnectionState, Refusal, Reply, code};
use palisade_wire::enums::Role;
use std::time::Duration;

/// The running promote, demote or down. There is one at a time.
#[derive(Debug)]
pub(crate) struct Flow {
    goal: Goal,
    stage: Stage,
    reply: Option<ReplyTo>,
    /// When to look again for users of devices whose I/O is frozen.
    look_at: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Goal {
    Promote,
    Demote { force: bool },
    Down,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The core decides.
    Core,
    /// Device nodes are being created.
    Appear,
    /// Device nodes are being removed.
    Vanish,
    /// A device node could not be created: the promotion is taken back.
    Back,
    /// The devices of a Secondary come, with `auto-promote`. Whoever mounts after the command shall find one.
    Return { until: Time },
    /// Everything is down. Handlers that still run may run until then.
    Handlers { until: Time },
}

/// How long the end of the resource waits for handlers, which may talk to this engine.
const HANDLERS_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a demotion waits for the devices of a Secondary.
const SECONDARY_DEVICE_TIMEOUT: Duration = Duration::from_secs(1);

/// Time between two looks for users of devices whose I/O is frozen.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Why a device that waits for this engine does not go on.
const TOLD_SECONDARY: &str = "this node was explicitly demoted to Secondary";

/// A core's refusal as clients see it.
pub(crate) fn refusal(e: AdminError) -> Refusal {
    Refusal { info: e.info, ..Refusal::new(e.code) }
}

impl Engine {
    /// Whether front ends are being taken away by a command.
    pub(crate) fn is_vanishing(&self) -> bool {
        self.flow.as_ref().is_some_and(|f| match f.stage {
            Stage::Back => true,
            Stage::Return { .. } => false,
            _ => f.goal != Goal::Promote,
        })
    }

    /// Whether the resource is being taken down.
    pub(crate) fn is_going_down(&self) -> bool {
        self.flow.as_ref().is_some_and(|f| f.goal == Goal::Down)
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.core.as_ref().is_some_and(|c| c.state().role == Role::Primary)
    }

    /// When waiting for handlers ends, or when to look again for users of frozen devices.
    pub(crate) fn flow_deadline(&self) -> Option<Time> {
        match self.flow {
            Some(Flow { stage: Stage::Handlers { until } | Stage::Return { until }, .. }) => Some(until),
            Some(Flow { look_at, .. }) => look_at,
            None => None,
        }
    }

    /// Begins a command. `false`: another one runs, so this one was refused.
    fn begin(&mut self, goal: Goal, stage: Stage, reply: Option<ReplyTo>) -> bool {
        if self.flow.is_some() {
            let busy = Refusal::new(code::IN_TRANSIENT_STATE)
                .with_info("Another promote, demote or down is still running.");
            self.answer(reply, Reply::Refused(busy));
            return false;
        }
        self.flow = Some(Flow { goal, stage, reply, look_at: None });
        true
    }

    pub(crate) fn answer(&mut self, to: Option<ReplyTo>, reply: Reply) {
        match to {
            Some(to) => self.reply(to, reply),
            None => {
                if let Reply::Refused(r) = reply {
                    tracing::error!("{}: refused: {} {}", self.name, r.text, r.info.join(" "));
                }
            }
        }
    }

    fn finish(&mut self, reply: Reply) {
        if let Some(flow) = self.flow.take() {
            self.answer(flow.reply, reply);
        }
        self.status_changed = true;
        self.devices_follow();
        if std::mem::take(&mut self.terminated) && !self.exit {
            self.begin_down(None);
        }
    }

    /// Takes the resource down because of a signal: at once, or when the running command has ended.
    pub(crate) fn terminate(&mut self) {
        if self.flow.is_some() {
            self.terminated = true;
        } else {
            self.begin_down(None);
        }
    }

    fn is_frozen(&self) -> bool {
        self.core.as_ref().is_some_and(|c| c.state().suspended())
    }

    /// Removing a device writes its page cache back, which waits for as long as I/O is frozen. A device that nobody
    /// uses is therefore removed by force. That loses only what its users wrote and never flushed.
    fn release_frozen(&mut self) {
        let now = self.now();
        let Some(flow) = &mut self.flow else { return };
        if flow.look_at.is_some_and(|at| at > now) {
            return;
        }
        flow.look_at = Some(now + POLL_INTERVAL);
        let unused = |node: &Node| {
            node.state == NodeState::Detaching { force: false }
                && node.export.in_use().is_ok_and(|users| users.is_empty())
        };
        let unused: Vec<VolumeNr> =
            self.front.nodes.iter().filter(|(_, node)| unused(node)).map(|(v, _)| *v).collect();
        for vnr in unused {
            self.node_detach(vnr, true);
        }
    }

    pub(crate) fn begin_promote(&mut self, force: bool, reply: ReplyTo) {
        if !self.begin(Goal::Promote, Stage::Core, Some(reply)) {
            return;
        }
        self.admin(Command::Promote { force }, |engine, result| {
            engine.promotion_ended(&result);
            match result {
                Ok(()) => {
                    engine.front.openings.automatic = false;
                    engine.stage(Stage::Appear);
                }
                Err(e) => engine.finish(Reply::Refused(refusal(e))),
            }
        });
    }

    pub(crate) fn begin_demote(&mut self, force: bool, reply: ReplyTo) {
        if !force && self.front.takeover.defers_demotion() {
            return self.front.takeover.defer(move |engine| engine.begin_demote(force, reply));
        }
        let primary = self.is_primary();
        if !self.begin(Goal::Demote { force }, Stage::Vanish, Some(reply)) {
            return;
        }
        if primary {
            self.vanish(force);
        } else {
            self.orphans_fail(TOLD_SECONDARY);
        }
    }

    /// Takes everything down; the process ends then.
    pub(crate) fn begin_down(&mut self, reply: Option<ReplyTo>) {
        if self.core.is_none() {
            self.answer(reply, Reply::done());
            self.exit = true;
            return;
        }
        if self.front.takeover.defers_demotion() {
            return self.front.takeover.defer(move |engine| engine.begin_down(reply));
        }
        if self.begin(Goal::Down, Stage::Vanish, reply) {
            self.vanish(false);
        }
    }

    fn stage(&mut self, stage: Stage) {
        if let Some(flow) = &mut self.flow {
            flow.stage = stage;
        }
    }

    /// Begins to remove the front ends of all volumes. Without `force` that is refused while NBD clients or a guest use one.
    fn vanish(&mut self, force: bool) {
        let volumes: Vec<VolumeNr> = self.local.volumes.keys().map(|v| VolumeNr(*v)).collect();
        let used: Vec<String> = volumes
            .iter()
            .filter_map(|v| match self.nbd_openers(*v) {
                0 => self
                    .has_guest(*v)
                    .then(|| format!("Volume {v} is in use by {}.", self.front.guests.describe(*v))),
                n => Some(format!("Volume {v} is in use by {n} NBD client(s).")),
            })
            .collect();
        if !force && !used.is_empty() {
            let refused = used.into_iter().fold(Refusal::new(code::DEVICE_IN_USE), Refusal::with_info);
            self.finish(Reply::Refused(refused));
            return;
        }
        self.orphans_fail(TOLD_SECONDARY);
        for vnr in volumes {
            self.node_detach(vnr, force);
        }
    }

    /// Looks whether what a running command waits for has happened; called once per turn.
    pub(crate) fn flow_continues(&mut self) {
        let stage = |engine: &Self| engine.flow.as_ref().map(|f| f.stage);
        loop {
            self.feed();
            let before = stage(self);
            self.flow_step();
            self.feed();
            // The next stage may wait for nothing, and then no other turn comes.
            if stage(self) == before {
                return;
            }
        }
    }

    fn flow_step(&mut self) {
        let Some(Flow { goal, stage, .. }) = &self.flow else { return };
        match (goal, stage) {
            (_, Stage::Appear) => self.appeared(),
            (goal, Stage::Vanish) => {
                let goal = *goal;
                self.vanished(goal);
            }
            (_, Stage::Handlers { until }) => {
                // An exit would reset the sockets, and a peer would miss the end of the disconnect.
                if self.handlers.is_idle() && !self.net.has_closing_links() || *until <= self.now() {
                    self.exit = true;
                    self.finish(Reply::done());
                }
            }
            (_, Stage::Return { until }) => {
                let until = *until;
                self.devices_follow();
                if until <= self.now() || self.front.nodes.keys().all(|vnr| self.is_settled(*vnr)) {
                    self.finish(Reply::done());
                }
            }
            (_, Stage::Core | Stage::Back) => {}
        }
    }

    fn appeared(&mut self) {
        let states = || self.front.nodes.values().map(|n| &n.state);
        let failed = states().find_map(|s| match s {
            NodeState::Failed(why) => Some(why.clone()),
            _ => None,
        });
        let failed = failed.or(self.front.failure.take());
        if let Some(why) = failed {
            self.stage(Stage::Back);
            self.nodes_drop_failed();
            self.admin(Command::Demote { force: true }, move |engine, _| {
                let refused = Refusal::new(code::UNKNOWN_ERROR).with_info(why);
                engine.finish(Reply::Refused(refused));
            });
        } else if !self.front.present
            || self.front.nodes.values().all(Node::is_ready)
                && !self.local.volumes.keys().any(|vnr| self.is_sought(VolumeNr(*vnr)))
        {
            self.finish(Reply::done());
        }
    }

    fn vanished(&mut self, goal: Goal) {
        self.nodes_drop_failed();
        let is_going = |n: &Node| matches!(n.state, NodeState::Detaching { .. } | NodeState::CleaningUp);
        let going = self.front.nodes.values().any(is_going);
        if going && self.is_frozen() {
            self.release_frozen();
        }
        if going {
            return;
        }
        if let Some(flow) = &mut self.flow {
            flow.look_at = None;
        }
        let users: Vec<String> = self
            .front
            .nodes
            .values()
            .filter_map(|n| match &n.state {
                NodeState::Refused(why) => Some(why.clone()),
                _ => None,
            })
            .collect();
        if !users.is_empty() {
            self.restore();
            let refused = users.into_iter().fold(Refusal::new(code::DEVICE_IN_USE), Refusal::with_info);
            self.finish(Reply::Refused(refused));
            return;
        }
        self.stage(Stage::Core);
        // Requests that are frozen have no users left. They are failed, because the core would wait for them for ever.
        let frozen = self.is_frozen();
        let (command, down) = match goal {
            Goal::Demote { force } => (Command::Demote { force: force || frozen }, false),
            Goal::Promote | Goal::Down => (Command::Down, true),
        };
        if down && frozen && self.is_primary() {
            self.admin(Command::Demote { force: true }, |_, _| {});
        }
        let peers = self.local.peers.keys().copied();
        let connecting: Vec<u8> = peers.filter(|peer| down && !self.is_stand_alone(*peer)).collect();
        self.admin(command, move |engine, result| match result {
            Ok(()) if down => {
                let until = engine.now() + HANDLERS_TIMEOUT;
                engine.stage(Stage::Handlers { until });
            }
            Ok(()) => {
                let until = engine.now() + SECONDARY_DEVICE_TIMEOUT;
                engine.stage(Stage::Return { until });
            }
            Err(e) => {
                connecting.into_iter().for_each(|peer| engine.reconnect(peer));
                engine.finish(Reply::Refused(refusal(e)));
                engine.restore();
            }
        });
    }

    fn is_stand_alone(&self, peer: u8) -> bool {
        self.connection_state(peer) == ConnectionState::StandAlone
    }

    /// A down closes one connection after another, and may be refused at the last one.
    fn reconnect(&mut self, peer: u8) {
        if self.is_stand_alone(peer)
            && self.check_fence(peer).is_none()
            && let Some(peer) = NodeId::new(peer)
        {
            self.admin(Command::Connect { peer, discard_my_data: false, tentative: false }, |_, _| {});
        }
    }

    /// Offers the device nodes again after a refused demote or down.
    fn restore(&mut self) {
        for node in self.front.nodes.values_mut() {
            if matches!(node.state, NodeState::Refused(_)) {
                node.state = NodeState::Attached;
            }
        }
        if self.front.present {
            let volumes: Vec<VolumeNr> = self.local.volumes.keys().map(|v| VolumeNr(*v)).collect();
            for vnr in volumes {
                self.volume_appears(vnr);
            }
        }
    }
}
