//! What handlers do: scripted outcomes for scenarios, and for seeds a cluster manager that fences.
//!
//! The cluster manager keeps one set: nodes that must not be promoted until somebody unfences them. It never lies: a
//! result that says "fenced" comes after the node is in the set, or without power.

use crate::node::{Scripted, VOLUME};
use crate::rng::Rng;
use crate::world::{MS, SECOND, What, World};
use palisade_core::Core;
use palisade_core::config::Fencing;
use palisade_core::io::{HandlerCall, HandlerId};
use palisade_core::state::State;
use palisade_core::types::{NodeId, VolumeNr};
use palisade_wire::enums::{DiskState, Role};
use std::collections::BTreeSet;

/// A handler that hangs is killed after so long.
const RUN_TIME_MAX: u64 = 90 * SECOND;

/// What a handler asks of the cluster manager.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// `fence-peer`: only nodes with current data, by their bits, may be promoted from here on.
    Fence {
        /// `UP_TO_DATE_NODES`.
        admitted: u32,
    },
    /// `unfence-peer`.
    Unfence,
}

/// The cluster manager.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Nodes that must not be promoted.
    pub fenced: BTreeSet<usize>,
    /// Results given, by exit status (`None`: killed): what a family of seeds exercised.
    pub results: Vec<Option<i32>>,
    /// When the last handler that runs now will have ended.
    pub busy_until: u64,
    rng: Rng,
}

impl Cluster {
    /// Nobody is fenced; chance of its own, so that it shifts nobody else's.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { fenced: BTreeSet::new(), results: Vec::new(), busy_until: 0, rng: Rng::new(!seed) }
    }

    fn soon(&mut self) -> u64 {
        match self.rng.below(4) {
            0 => self.rng.range(MS, 20 * MS),
            1 | 2 => self.rng.range(20 * MS, 500 * MS),
            _ => self.rng.range(500 * MS, 8 * SECOND),
        }
    }
}

impl World {
    /// A core wants a handler run.
    pub(crate) fn run_handler(&mut self, n: usize, id: HandlerId, call: &HandlerCall) {
        self.nodes[n].handlers_run.push(call.name.to_string());
        // What a Primary has written may not have reached a node that it is cut off from: then the replicas do differ.
        let cut_off = self.links.values().any(|l| l.cut != [false; 2]);
        // An Outdated disk may differ in more than its bits say.
        let current = call.peer.is_some_and(|p| {
            let disks = |c: &Core| c.state().pdsk(p, VOLUME).min(c.state().disk(VOLUME));
            self.core(n).is_some_and(|c| disks(c) == DiskState::UpToDate)
        });
        if call.name == "out-of-sync" && !self.damaged && !cut_off && current {
            let name = self.name(n).to_string();
            self.fail(format!("{name}: a verify found differences between replicas that nobody damaged"));
        }
        // Nobody waits for these. An end of theirs would draw a random number, and change what every seed stands for.
        let was_connected = call.peer.is_some_and(|p| self.nodes[n].connected_before.has(p));
        if call.name == "pri-on-incon-degr" || call.name == "disconnected" && !was_connected {
            return;
        }
        let life = self.nodes[n].life;
        let peer = call.peer.map(|p| usize::from(p.get()));
        if let (Some(cluster), Some(peer), "fence-peer" | "unfence-peer") =
            (&mut self.cluster, peer, call.name)
        {
            let at = self.now + cluster.soon();
            cluster.busy_until = cluster.busy_until.max(at);
            let call = match call.name {
                "fence-peer" => Call::Fence { admitted: call.up_to_date_nodes.unwrap_or(0) },
                _ => Call::Unfence,
            };
            self.schedule(at, What::Cluster { node: n, life, id: id.0, peer, call });
            return;
        }
        let scripted = self.nodes[n].config.handlers.get(call.name).copied();
        let missing = if call.name == "fence-peer" { None } else { Some(0) };
        let Scripted { exit, after } = scripted.unwrap_or(Scripted { exit: missing, after: None });
        let d = after.unwrap_or_else(|| self.delay((MS, 50 * MS)));
        self.schedule(self.now + d, What::Handler { node: n, life, id: id.0, exit });
    }

    /// The handler reached the cluster manager: it decides now, and the handler ends some time later.
    pub(crate) fn cluster_decides(&mut self, n: usize, life: u64, id: u64, peer: usize, call: Call) {
        if self.nodes[n].life != life {
            return;
        }
        let exit = match call {
            Call::Fence { admitted } => self.fence(n, peer, admitted),
            Call::Unfence => self.unfence(n, peer),
        };
        let Some(cluster) = &mut self.cluster else { return };
        let later = if exit.is_none() { RUN_TIME_MAX } else { cluster.soon() };
        cluster.busy_until = cluster.busy_until.max(self.now + later);
        if call != Call::Unfence {
            cluster.results.push(exit);
        }
        self.say(|| format!("cluster: {call:?} of {peer} by {n}: {exit:?}"));
        self.schedule(self.now + later, What::Handler { node: n, life, id, exit });
    }

    /// As `crm-unfence-peer` decides: by what the engine says at that moment, not by the call.
    fn unfence(&mut self, n: usize, peer: usize) -> Option<i32> {
        let whole = |m: usize, disk: DiskState| disk == DiskState::UpToDate || !self.nodes[m].diskful();
        let fenced = self.cluster.as_ref().map_or_default(|c| c.fenced.clone());
        let Some(s) = self.core(n).map(Core::state) else { return Some(0) };
        // The engine asks its peers whether they are there.
        let there = |m: usize| {
            let mutual = |s: &State| s.connected_mask().iter().any(|p| usize::from(p.get()) == n);
            self.core(m).is_some_and(|c| mutual(c.state()))
        };
        let worst =
            |of: &dyn Fn(VolumeNr) -> DiskState| self.volumes().map(of).min().unwrap_or(DiskState::Diskless);
        let peers: Vec<(usize, bool, DiskState)> = s
            .conns
            .keys()
            .filter(|m| self.site_of(n).has(**m))
            .map(|m| (s.connected(*m), m.idx(), worst(&|v| s.pdsk(*m, v))))
            .map(|(connected, m, disk)| match there(m) {
                // Now it is noticed.
                false if connected => (m, false, DiskState::DUnknown),
                there => (m, connected && there, disk),
            })
            .collect();
        let current = |(m, connected, disk): &(usize, bool, DiskState)| *connected && whole(*m, *disk);
        let away = |(m, connected, _): &(usize, bool, DiskState)| {
            !connected && !fenced.contains(m) && self.nodes[*m].diskful()
        };
        let primary =
            s.role == Role::Primary || s.primary_peers().iter().any(|p| there(usize::from(p.get())));
        let all = whole(n, worst(&|v| s.disk(v))) && peers.iter().all(current);
        let admitted =
            peers.iter().any(|p| p.0 == peer && current(p)) && (primary || !peers.iter().any(away));
        if let Some(c) = &mut self.cluster {
            c.fenced.retain(|m| !all && (!admitted || *m != peer));
        }
        Some(0)
    }

    fn fence(&mut self, n: usize, peer: usize, admitted: u32) -> Option<i32> {
        let primary = self.core(peer).is_some_and(|c| c.state().role == Role::Primary);
        let disk = self.core(peer).map(|c| c.state().disk(VOLUME));
        let stonith =
            self.nodes[n].config.net.get(peer).is_some_and(|c| c.fencing == Fencing::ResourceAndStonith);
        let left_behind =
            self.site_of(n).iter().map(NodeId::idx).filter(|m| *m == peer || admitted >> m & 1 == 0);
        let left_behind: Vec<usize> = left_behind.collect();
        // The guarantee requires a handler that never returns 5: it confirms a dead peer, or refuses without an UpToDate disk.
        let is_guaranteed = self.is_guaranteed();
        let confirms = is_guaranteed
            && self.core(n).is_some_and(|c| c.state().devs.values().any(|d| d.disk == DiskState::UpToDate));
        let Some(cluster) = &mut self.cluster else { return None };
        let draw = cluster.rng.below(100);
        if cluster.fenced.contains(&n) {
            // The other one was first.
            return Some(if primary { 6 } else { 1 });
        }
        match (draw, primary) {
            (0..=5, _) => Some(1),
            (6..=8, _) => Some(127),
            (9..=11, _) => None,
            (12..=60, true) => Some(6),
            (_, true) if !stonith => Some(6),
            // The constraint is there, but the handler cannot say so.
            (12..=15, false) => {
                cluster.fenced.extend(left_behind);
                None
            }
            (16..=60, false) => {
                cluster.fenced.extend(left_behind);
                Some(match disk {
                    None if confirms => 7,
                    None if is_guaranteed => 1,
                    None => 5,
                    Some(DiskState::Inconsistent) => 3,
                    Some(_) => 4,
                })
            }
            _ => {
                cluster.fenced.extend(left_behind);
                self.shot.push(peer);
                Some(7)
            }
        }
    }
}
