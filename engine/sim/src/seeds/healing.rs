//! What an administrator does after the faults of a plan, until the cluster is whole again.

use super::{Run, id};
use crate::drive::Failing;
use crate::exceptions::Known;
use crate::known::cause_of_loss;
use crate::node::VOLUME;
use crate::plan::{Op, Step};
use crate::world::{SECOND, World, pair};
use palisade_core::Core;
use palisade_core::io::Command;
use palisade_core::status::WaitsFor;
use palisade_core::types::VolumeNr;
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};

/// Longest time until a healed cluster is whole again.
const HEAL_NS: u64 = 400 * SECOND;

/// How long a healed cluster may stay apart before the simulated administrator intervenes.
const INTERVENTION_TIMEOUT_NS: u64 = 60 * SECOND;

impl Run<'_> {
    pub(super) fn heal_links(&mut self) {
        let keys: Vec<_> = self.w.links.keys().copied().collect();
        for (a, b) in keys {
            self.w.set_cut(a, b, false);
            self.w.set_cut(b, a, false);
        }
    }

    /// Does what an administrator would: everything on, everything connected, nothing paused.
    pub(super) fn heal(&mut self) {
        if self.w.trace {
            println!("{:>12.6} ### heal everything", self.w.now as f64 / 1e9);
        }
        self.repair();
        let end = self.w.now + HEAL_NS;
        let mut intervene_at = self.w.now + INTERVENTION_TIMEOUT_NS;
        if self.w.nodes.iter().any(|n| n.config.kernel) {
            // Bits that a kernel leaves alone are resynced after a while.
            self.w.run_for(20 * SECOND);
        }
        loop {
            self.w.run_for(5 * SECOND);
            self.close_readers();
            self.shoot();
            for n in 0..self.count() {
                self.w.restart(n);
            }
            self.w.compare_replicas();
            self.w.check_bounds();
            let unusable = |c: &Core| c.state().suspended() || c.state().fail_io;
            let frozen = (0..self.count()).any(|n| self.w.core(n).is_some_and(unusable));
            // Nobody stays fenced, and no handler that was begun before comes too late.
            let free =
                self.w.cluster.as_ref().is_none_or(|c| c.fenced.is_empty() && c.busy_until < self.w.now);
            if self.failed() || (self.w.all_up_to_date() && self.w.all_answered() && !frozen && free) {
                return;
            }
            if self.w.now >= end {
                let mut text = self.w.status().replace('\n', " |");
                for n in &self.w.nodes {
                    for c in n.commands.values() {
                        text += &format!(" unanswered: {} {c}", n.config.name);
                    }
                    if !n.requests.is_empty() {
                        text += &format!(" {} requests of {}", n.requests.len(), n.config.name);
                    }
                }
                if let Some(c) = self.w.cluster.as_ref().filter(|c| !c.fenced.is_empty()) {
                    text += &format!(" fenced: {:?}", c.fenced);
                }
                self.w.fail(format!("stuck: the healed cluster does not become whole: {text}"));
                return;
            }
            self.demote_replaced_primaries();
            if self.w.now >= intervene_at {
                intervene_at = self.w.now + INTERVENTION_TIMEOUT_NS;
                if self.w.is_guaranteed() {
                    self.force_after_lost_records();
                } else {
                    self.intervene();
                }
            }
            self.resume_everything();
        }
    }

    /// Ends the faults of links and disks, and starts the nodes.
    pub(super) fn repair(&mut self) {
        self.heal_links();
        for l in self.w.links.values_mut() {
            l.slow = [0; 2];
        }
        // A disk that the cluster has outgrown needs more room before it can be attached again.
        let largest = self.w.nodes.iter().map(|n| n.config.sectors).max().unwrap_or(0);
        for n in 0..self.count() {
            self.w.nodes[n].drives.iter_mut().for_each(|drive| drive.failing = Failing::default());
            self.w.nodes[n].metadata_slow = 0;
            self.w.nodes[n].grow(largest);
            self.closing.insert(n);
            self.w.restart(n);
            if self.w.core(n).is_some_and(|c| c.state().devs.values().any(|d| d.lets_other_volume_first)) {
                self.w.command(n, Command::LetOtherVolumeFirst { vnr: VOLUME, waits: false });
            }
        }
        self.resume_resyncs();
    }

    /// A Primary that lost quorum while another one took over has to give up.
    pub(super) fn demote_replaced_primaries(&mut self) {
        let primaries: Vec<usize> = (0..self.count())
            .filter(|n| self.w.core(*n).is_some_and(|c| c.state().role == Role::Primary))
            .collect();
        for n in &primaries {
            let waits = |c: &Core| c.state().susp_fen || c.state().devs.values().any(|d| !d.quorum);
            // The status names what it waits for, and the administrator does that.
            let says_so =
                |c: &Core| c.status().connections.iter().any(|c| c.waits_for == Some(WaitsFor::OwnDemotion));
            let gives_up = |c: &Core| primaries.len() > 1 && waits(c) || says_so(c);
            if self.w.core(*n).is_some_and(gives_up) {
                self.give_up(*n);
            }
        }
    }

    /// Undoes what the plan has detached, disconnected, suspended or paused.
    pub(super) fn resume_everything(&mut self) {
        // 8.4 does not compare two disks that are attached at the same time (`docs/kernels.md`).
        let turn = (self.w.now / (5 * SECOND)) as usize % self.count();
        for n in 0..self.count() {
            let Some(c) = self.w.core(n) else { continue };
            let s = c.state().clone();
            if s.fail_io && s.role != Role::Primary {
                self.w.openers(n, 0);
            }
            if s.susp_user && !s.susp_fen {
                self.w.command(n, Command::ResumeIo(VOLUME));
            }
            for vnr in self.w.volumes().filter(|_| !self.plan.drbd84 || n == turn) {
                self.w.attach(n, vnr);
            }
            for m in (0..self.count()).filter(|m| *m != n) {
                if s.cstate(id(m)) == ConnState::StandAlone {
                    self.check_disconnected_by_plan(n, m);
                    // It was attached before it had room for what the others use.
                    for vnr in self.w.volumes() {
                        let is_small = self.in_use(n, vnr) < self.in_use(m, vnr)
                            && s.disk(vnr) >= DiskState::Inconsistent;
                        if is_small && self.reattached.insert((n, vnr)) {
                            self.w.command(n, Command::Detach { vnr, force: false });
                        }
                    }
                    self.w.connect(n, m, false);
                }
            }
        }
        self.resume_resyncs();
    }

    /// What a cluster without the guarantee may need from an administrator.
    fn intervene(&mut self) {
        self.discard_unfinished_copies();
        self.choose_a_side();
        self.demote_kernels_without_data();
        self.demote_whom_others_wait_for();
        self.replace_data_beside_primary();
        if self.plan.managed.is_empty() {
            self.force_one();
        } else {
            self.w.volumes().for_each(|v| self.force_after_disk_failure(v));
        }
    }

    /// Under the guarantee, only an administrator makes a connection StandAlone.
    fn check_disconnected_by_plan(&mut self, n: usize, m: usize) {
        let disconnects =
            |step: &Step| matches!(step.op, Op::Disconnect(a, b, _) if pair(a, b) == pair(n, m));
        if self.w.is_guaranteed() && !self.steps.iter().any(disconnects) {
            self.w.fail(format!("stuck: {} is StandAlone towards {}", self.w.name(n), self.w.name(m)));
        }
    }

    fn resume_resyncs(&mut self) {
        for n in 0..self.count() {
            let Some(c) = self.w.core(n) else { continue };
            let paused = c.state().peers_of(VOLUME).filter(|(_, p)| p.pause.user).map(|(m, _)| m);
            for peer in paused.collect::<Vec<_>>() {
                self.w.command(n, Command::ResumeSync { vnr: VOLUME, peer });
            }
        }
    }

    /// Size of the volume as a node has it, in KiB.
    fn in_use(&self, n: usize, v: VolumeNr) -> u64 {
        self.w.core(n).and_then(|c| c.status().devices.get(usize::from(v.0)).map(|d| d.size_kib)).unwrap_or(0)
    }

    /// What is left to an administrator: connections that are refused because both sides have data of their own. One
    /// side keeps its data, the others discard theirs.
    fn choose_a_side(&mut self) {
        let apart = |w: &World, n: usize, m: usize| {
            w.core(n).is_some_and(|c| c.state().cstate(id(m)) == ConnState::StandAlone)
        };
        let given_up: Vec<(usize, usize)> = (0..self.count())
            .flat_map(|n| (0..self.count()).map(move |m| (n, m)))
            .filter(|(n, m)| n != m && apart(&self.w, *n, *m))
            .collect();
        let refused = !given_up.is_empty();
        let rank = |n: &usize| {
            let s = self.w.core(*n)?.state();
            let primary = s.role == Role::Primary;
            let quorum = s.devs.get(&VOLUME).is_some_and(|d| d.quorum);
            Some((s.disk(VOLUME), primary && quorum, primary, s.connected_mask().iter().count()))
        };
        // Nothing is acknowledged on both sides: somebody has it all.
        let whole = |n: &usize| {
            !self.protected()
                || self.w.nodes[*n].disk(VOLUME) > DiskState::Failed && self.w.has_everything(*n)
        };
        let keep = (0..self.count()).filter(whole).max_by_key(rank);
        if refused && keep.is_none() {
            let cause = |n| self.w.first_stale(n).and_then(|stale| cause_of_loss(&stale));
            let text =
                "acknowledged writes on both sides of a split brain, although quorum or fencing protects";
            return self.w.fail_as((0..self.count()).find_map(cause), text.to_owned());
        }
        let Some(keep) = keep.filter(|_| refused) else { return };
        if self.w.trace {
            println!("{:>12.6} ### the data of {} is kept", self.w.now as f64 / 1e9, self.w.name(keep));
        }
        self.administrator = true;
        self.w.start_over(keep);
        for n in 0..self.count() {
            let joined = self.w.core(keep).is_some_and(|c| n == keep || c.state().connected(id(n)));
            if !joined {
                self.demote(n);
                // A Primary refuses to discard its data.
                if self.w.primaries().contains(&n) {
                    self.w.run_for(SECOND);
                }
            }
            for m in (0..self.count()).filter(|m| given_up.contains(&(n, *m)) || given_up.contains(&(*m, n)))
            {
                if !joined && !given_up.contains(&(n, m)) {
                    // It still tries; only a new connection discards its data.
                    self.w.command(n, Command::Disconnect { peer: id(m), force: true });
                }
                if apart(&self.w, n, m) {
                    self.w.connect(n, m, !joined);
                }
            }
        }
    }

    /// The unfinished copy of a disk that has failed can be unrelated to the older data that was forced in its place. The
    /// administrator creates new metadata on it (`docs/operate.md`).
    fn discard_unfinished_copies(&mut self) {
        let Some((keep, vnr)) = self.forced else { return };
        let refuses = |w: &World, n: usize, m: usize| {
            w.core(n).is_some_and(|c| c.status().connections.iter().any(|c| c.peer == id(m) && c.unrelated))
        };
        for n in 0..self.count() {
            let is_unrelated = refuses(&self.w, n, keep) || refuses(&self.w, keep, n);
            if is_unrelated && self.w.nodes[n].disk(vnr) == DiskState::Inconsistent {
                self.w.command(n, Command::Detach { vnr, force: false });
                self.w.run_for(SECOND);
                self.w.replace_disk(n, vnr);
            }
        }
    }

    fn demote(&mut self, n: usize) {
        self.w.openers(n, 0);
        self.w.command(n, Command::Demote { force: true });
    }

    /// The users of a Primary lose what they did not flush, as in a crash.
    pub(super) fn give_up(&mut self, n: usize) {
        let left_behind = self.w.left_behind(n);
        self.w.lost_a_copy(left_behind);
        self.demote(n);
    }

    /// A Primary that others went on without says so, but one that has only seen newer data does not. The status of the
    /// others does.
    fn demote_whom_others_wait_for(&mut self) {
        for n in self.w.primaries() {
            let waits = |m: usize| {
                let connections = self.w.core(m).map_or_default(|c| c.status().connections);
                connections.iter().any(|c| c.peer == id(n) && c.waits_for == Some(WaitsFor::PeerDemotion))
            };
            if (0..self.count()).any(waits) {
                self.give_up(n);
            }
        }
    }

    /// A kernel that is Primary and has lost the data that it worked on refuses every older replica, also if no write was
    /// completed since. The administrator demotes it.
    fn demote_kernels_without_data(&mut self) {
        for n in self.w.primaries() {
            let lost = |c: &Core| !c.state().data_accessible(VOLUME);
            if self.w.nodes[n].config.kernel && self.w.core(n).is_some_and(lost) {
                self.demote(n);
            }
        }
    }

    /// A node that has data of its own leaves the split brain undecided as long as a Primary works that was connected without
    /// a disk. The administrator has the node's disk resynced, as `palisade explain` says.
    fn replace_data_beside_primary(&mut self) {
        let undecided = |c: &Core| {
            let s = c.state();
            let peers = || s.peers_of(VOLUME).filter(|(_, p)| p.repl == ReplState::Established);
            matches!(s.disk(VOLUME), DiskState::Outdated | DiskState::Consistent)
                && peers().any(|(_, p)| p.pdsk == DiskState::UpToDate)
                && peers().any(|(n, _)| s.peer_role(n) == Role::Primary)
        };
        // Each has blocks that the other lacks. An engine that only waits for a resync is at fault.
        let lacks = |w: &World, n: usize, m: usize| {
            let connections = w.core(n).map_or_default(|c| c.status().connections);
            let peer = connections.iter().find(|c| c.peer == id(m));
            peer.is_some_and(|c| c.peer_devices.iter().any(|p| p.out_of_sync_kib > 0))
        };
        for n in 0..self.count() {
            let reported = self.w.nodes[n].handlers_run.iter().any(|handler| handler == "split-brain");
            let split = reported || (0..self.count()).any(|m| lacks(&self.w, n, m) && lacks(&self.w, m, n));
            if self.w.core(n).is_some_and(undecided) && (split || self.w.nodes[n].config.kernel) {
                self.administrator = true;
                self.w.command(n, Command::Invalidate { vnr: VOLUME, from: None, reset_bitmap: true });
            }
        }
    }

    /// Under the guarantee, only replaced disks and deleted state files call for `primary --force`.
    fn force_after_lost_records(&mut self) {
        let lost: Vec<_> = self.w.volumes().filter_map(|v| Some((v, self.w.why_nobody_knows(v)?))).collect();
        let Some((v, excuse)) = lost.first().copied() else { return };
        if !self.w.primaries().is_empty() {
            return self.w.primaries().into_iter().for_each(|n| self.give_up(n));
        }
        let is_whole = |n: &usize| self.w.nodes[*n].disk(v) > DiskState::Inconsistent;
        let (learners, main): (Vec<_>, Vec<_>) =
            (0..self.count()).filter(|n| self.w.nodes[*n].diskful()).partition(|n| self.w.is_learner(*n, v));
        let is_main_lost = !main.iter().any(is_whole);
        let disks = learners.into_iter().filter(|n| is_main_lost && is_whole(n)).chain(main);
        let Some(keep) = disks.max_by_key(|n| (self.w.stale_in(*n, v).is_none(), self.w.nodes[*n].disk(v)))
        else {
            return;
        };
        self.w.tally.excuse(excuse);
        self.administrator = true;
        for (v, _) in lost {
            self.w.start_volume_over(self.forced_data(keep, v), v);
        }
        let has_records = self.w.volumes().all(|v| self.w.core(keep).is_some_and(|c| c.roster(v).is_some()));
        self.w.command(keep, Command::Promote { force: true });
        // Another site keeps its image until the administrator discards it.
        if has_records && self.w.site_of(keep).len() as usize == self.count() {
            self.w.expects_lineage = true;
            self.until(HEAL_NS, "the forced promotion is not answered", World::all_answered);
            self.w.run_for(SECOND);
            self.w.begin_guarantee();
        }
    }

    /// Whose data a forced promotion continues with. As in DRBD it overwrites no UpToDate peer, so a peer with an
    /// earlier generation than the forced disk must not be one.
    fn forced_data(&self, forced: usize, v: VolumeNr) -> usize {
        let is_current = |n: &usize| self.w.nodes[*n].disk(v) == DiskState::UpToDate;
        let is_behind = |n: &usize| self.w.nodes[forced].drive(v).descends_from(self.w.nodes[*n].drive(v));
        let peers = (0..self.count()).filter(|n| !is_behind(n));
        // An Inconsistent disk also gives way to a peer that only lacks the votes to be UpToDate.
        let is_whole = |n: &usize| {
            self.w.nodes[forced].disk(v) == DiskState::Inconsistent
                && self.w.nodes[*n].disk(v) == DiskState::Consistent
        };
        let current = [forced].into_iter().chain(peers.clone()).find(is_current);
        current.or_else(|| peers.clone().find(is_whole)).unwrap_or(forced)
    }

    /// A disk has failed, and no replica of the volume is UpToDate although all are connected. The administrator forces the best.
    fn force_after_disk_failure(&mut self, v: VolumeNr) {
        let nodes = &self.w.nodes;
        let disks = || (0..nodes.len()).filter(|n| nodes[*n].diskful());
        let waits = |n: usize| {
            matches!(nodes[n].disk(v), DiskState::Inconsistent | DiskState::Outdated | DiskState::Consistent)
        };
        let complete = |n: usize| self.w.stale_in(n, v).is_none();
        if self.failed_disks.is_empty() || !disks().all(waits) {
            return;
        }
        let Some(keep) = disks().max_by_key(|n| (complete(*n), nodes[*n].disk(v))) else { return };
        if !self.w.primaries().is_empty() {
            return self.w.primaries().into_iter().for_each(|n| self.give_up(n));
        }
        if complete(keep) {
            self.w.tally.failure(Known::NoReplicaTrusted);
        }
        (self.administrator, self.forced) = (true, Some((keep, v)));
        self.w.start_volume_over(keep, v);
        self.w.command(keep, Command::Promote { force: true });
    }

    /// After every disk has failed, or the only one with the newest data, no node can know that its data is current. An
    /// administrator says whose data counts (`docs/operate.md`, "All replicas are Outdated").
    fn force_one(&mut self) {
        let disks: Vec<usize> = (0..self.count()).filter(|n| self.w.nodes[*n].diskful()).collect();
        let disk = |n: usize| self.w.core(n).map_or(DiskState::Diskless, |c| c.state().disk(VOLUME));
        let all_failed = disks.iter().all(|n| self.failed_disks.contains(n));
        let known = disks.iter().any(|n| matches!(disk(*n), DiskState::UpToDate | DiskState::Negotiating));
        let Some(keep) = disks.iter().copied().max_by_key(|n| (disk(*n), self.w.has_everything(*n))) else {
            return;
        };
        // The newest data was on a disk that failed or was invalidated: all others are older, and wait for it. A kernel
        // does not find out by itself that nobody went on without its disk.
        let all = |state: DiskState| disks.iter().all(|n| disk(*n) == state);
        let kernel = self.w.nodes.iter().any(|n| n.config.kernel);
        let open = |n: &usize| matches!(disk(*n), DiskState::Outdated | DiskState::Consistent);
        // With protocols A and B a replica that lost its cache leaves it to the others to be current.
        let unsure = disks.iter().all(|n| self.lost_power.contains(n) && self.completes_early(*n) && open(n));
        let given_up = unsure
            || (all(DiskState::Inconsistent) || kernel && disks.iter().all(open))
                && self.w.has_everything(keep);
        let attached = disk(keep) >= DiskState::Inconsistent;
        // A kernel begins a generation on a disk that is not whole, and all others would be overwritten by that.
        if (all_failed || kernel && all(DiskState::Inconsistent)) && !known {
            // A Primary that has seen newer data refuses all of them until it is demoted.
            for n in self.w.primaries() {
                self.demote(n);
            }
        }
        if !(all_failed || given_up) || known || !self.w.primaries().is_empty() || !attached {
            return;
        }
        self.administrator = true;
        self.w.start_over(keep);
        self.w.command(keep, Command::Promote { force: true });
    }
}
