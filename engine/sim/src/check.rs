//! What must be true of the whole cluster, seen from outside of the cores.

use crate::history::show_stamp;
use crate::node::VOLUME;
use crate::world::{SECOND, World};
use palisade_core::status::{ConnectionStatus, PeerDeviceStatus};
use palisade_core::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};

fn id(n: usize) -> NodeId {
    NodeId::from_u32(n as u32).unwrap_or_else(|| unreachable!("a cluster has at most 32 nodes"))
}

/// Time in which a node that lost its Primary finds out that others still see it.
const ASKS_MAX: u64 = 5 * SECOND;

/// How often a node may log the same line in ten seconds.
const REPEATED_MAX: u32 = 60;

impl World {
    /// A log that repeats itself hides what matters, and fills the disk.
    pub(crate) fn logged(&mut self, n: usize, scope: &str, text: &str) {
        self.lines_logged += 1;
        let now = self.now;
        let volume = scope.split(' ').next().unwrap_or_default();
        let (since, count) = self.repeated.entry((n, [volume, text].concat())).or_insert((now, 0));
        if now - *since > 10 * SECOND {
            (*since, *count) = (now, 0);
        }
        *count += 1;
        if *count > REPEATED_MAX {
            let name = self.name(n).to_string();
            self.fail(format!("{name} logs the same line again and again: {text}"));
        }
    }

    /// Nothing is on its way on any link, both ends of each know whether it is up, and no disk or front end is busy.
    #[must_use]
    pub fn idle(&self) -> bool {
        self.nodes.iter().all(|n| n.ios.is_empty() && n.requests.is_empty())
            && self.links.values().filter_map(|l| l.session.as_ref()).all(|s| {
                s.stalled.iter().all(Vec::is_empty)
                    && s.last.as_flattened().iter().all(|t| *t <= self.now)
                    && s.dead != [true; 2]
            })
    }

    /// What `a` believes about a volume towards `b`.
    #[must_use]
    pub fn peer_device(&self, a: usize, b: usize, v: VolumeNr) -> Option<PeerDeviceStatus> {
        let s = self.core(a)?.status();
        s.connections.into_iter().find(|c| c.peer == id(b))?.peer_devices.into_iter().nth(v.0.into())
    }

    /// The node has not noticed yet that its Primary died, or goes on without it: what it lacks is settled when it does.
    fn misses_its_primary(&self, a: usize) -> bool {
        let without = |p: NodeId| self.core(usize::from(p.get())).is_none_or(|c| !c.state().connected(id(a)));
        self.core(a).is_some_and(|c| c.state().primary_peers().iter().any(without))
    }

    /// One of two nodes has lost a Primary that the other one sees. It asks that one, and asks again if it is busy.
    fn asks_for_its_primary(&self, a: usize, b: usize) -> bool {
        let primaries = |n: usize| self.core(n).map_or(NodeMask::EMPTY, |c| c.state().primary_peers());
        let hidden = |x: usize, y: usize| !primaries(x).and(primaries(y).with(id(y)).not()).is_empty();
        hidden(a, b) || hidden(b, a)
    }

    fn sees_equal(&self, a: usize, b: usize, v: VolumeNr) -> bool {
        self.core(a).is_some_and(|c| {
            let s = c.state();
            s.disk(v) == DiskState::UpToDate
                && s.connected(id(b))
                && s.repl(id(b), v) == ReplState::Established
                && s.pdsk(id(b), v) == DiskState::UpToDate
        })
    }

    /// Replicas that claim to be equal are equal: connected, both UpToDate, no bits either way, nothing under way.
    pub fn compare_replicas(&mut self) {
        if self.dirty {
            (0..self.nodes.len()).for_each(|n| self.check_image(n));
        }
        if !self.dirty || self.damaged || self.failure.is_some() || !self.idle() {
            return;
        }
        self.dirty = false;
        let keys: Vec<_> = self.links.keys().copied().collect();
        let asking = keys.iter().filter(|(a, b)| self.asks_for_its_primary(*a, *b));
        self.asking_since =
            asking.map(|pair| (*pair, self.asking_since.get(pair).copied().unwrap_or(self.now))).collect();
        let volumes = self.volumes();
        for (v, (a, b)) in volumes.flat_map(|v| keys.iter().map(move |pair| (v, *pair))) {
            if !self.sees_equal(a, b, v) || !self.sees_equal(b, a, v) {
                continue;
            }
            if self.asking_since.get(&(a, b)).is_some_and(|t| self.now < t + ASKS_MAX) {
                self.dirty = true;
                continue;
            }
            if self.misses_its_primary(a) || self.misses_its_primary(b) {
                self.dirty = true;
                continue;
            }
            if [a, b].into_iter().any(|n| self.is_writing(n) || self.may_lag(n, v)) {
                self.dirty = true;
                continue;
            }
            let clean = |x: Option<PeerDeviceStatus>| {
                x.is_some_and(|p| p.out_of_sync_kib == 0 && p.pending == 0 && p.unacked == 0)
            };
            if !clean(self.peer_device(a, b, v)) || !clean(self.peer_device(b, a, v)) {
                continue;
            }
            if let Some(text) = self.difference(a, b, v) {
                return self.fail(format!("silent divergence: {text}"));
            }
        }
    }

    /// The first sector in which the disks of two nodes differ.
    pub(crate) fn difference(&self, a: usize, b: usize, v: VolumeNr) -> Option<String> {
        let (x, y) = (&self.nodes[a].drive(v).data.current, &self.nodes[b].drive(v).data.current);
        if x == y {
            return None;
        }
        let used = self.nodes[a].drive(v).size.max(self.nodes[b].drive(v).size) as usize / 512;
        let s = x.iter().zip(y).take(used).position(|(p, q)| p != q)?;
        let count = x.iter().zip(y).filter(|(p, q)| p != q).count();
        Some(format!(
            "sector {s} of volume {v} is {} on {} and {} on {} ({count} sectors differ)",
            show_stamp(x[s]),
            self.name(a),
            show_stamp(y[s]),
            self.name(b)
        ))
    }

    /// A Primary's write has come, and is not on the disk yet. With protocols A and B nobody waits for it.
    fn is_writing(&self, n: usize) -> bool {
        let unwritten = |c: &ConnectionStatus| c.peer_devices.iter().any(|p| p.unacked > 0);
        self.core(n).is_some_and(|core| core.status().connections.iter().any(unwritten))
    }

    /// Changes sectors of a disk behind the engine's back.
    pub fn damage(&mut self, n: usize, sector: u64, count: u64) {
        self.damaged = true;
        self.nodes[n].drive_mut(VOLUME).data.damage(sector, count);
    }

    /// Both nodes take their replicas for equal, and nothing is known to differ.
    #[must_use]
    pub fn both_see_equal(&self, a: usize, b: usize) -> bool {
        let clean = |x, y| self.peer_device(x, y, VOLUME).is_some_and(|p| p.out_of_sync_kib == 0);
        self.sees_equal(a, b, VOLUME) && self.sees_equal(b, a, VOLUME) && clean(a, b) && clean(b, a)
    }

    /// Every node runs, every connection is up, every disk is UpToDate and nothing is out of sync.
    #[must_use]
    pub fn all_up_to_date(&self) -> bool {
        self.volumes().all(|v| self.is_up_to_date(v))
    }

    fn is_up_to_date(&self, v: VolumeNr) -> bool {
        (0..self.nodes.len()).all(|a| {
            let Some(c) = self.core(a) else { return false };
            let st = c.state();
            let own = if self.nodes[a].diskful() { DiskState::UpToDate } else { DiskState::Diskless };
            st.disk(v) == own
                && (0..self.nodes.len())
                    .filter(|b| *b != a && !self.nodes[a].config.unconfigured.contains(b))
                    .all(|b| {
                        let peer =
                            if self.nodes[b].diskful() { DiskState::UpToDate } else { DiskState::Diskless };
                        st.connected(id(b))
                            && st.repl(id(b), v) == ReplState::Established
                            && st.pdsk(id(b), v) == peer
                            // The kernel keeps bits that mean nothing while a Primary works.
                            && (self.nodes[a].config.kernel
                                || self.peer_device(a, b, v).is_none_or(|p| p.out_of_sync_kib == 0))
                    })
        })
    }

    /// Whether nobody gets what this node sends, or none of it is answered. It may not have noticed.
    pub(crate) fn is_cut_off(&self, n: usize) -> bool {
        let mut own = self.links.iter().filter(|((a, b), _)| [*a, *b].contains(&n));
        own.all(|(_, l)| l.cut != [false; 2])
    }

    /// Whether a node that replicates with `n` has current data.
    #[must_use]
    pub fn another_current(&self, n: usize) -> bool {
        self.current_peers(n).next().is_some()
    }

    /// The peers that make [`Self::another_current`] true.
    pub fn current_peers(&self, n: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(move |&m| {
            self.core(n).is_some_and(|c| {
                m != n
                    && c.state().connected(id(m))
                    && c.state().repl(id(m), VOLUME) == ReplState::Established
                    // It may have restarted, and `n` not have noticed.
                    && self.core(m).is_some_and(|c| {
                        c.state().disk(VOLUME) == DiskState::UpToDate && c.state().connected(id(n))
                    })
            })
        })
    }

    /// Every running node has finished what it was told: no command and no request unanswered.
    #[must_use]
    pub fn all_answered(&self) -> bool {
        self.nodes.iter().all(|n| n.commands.is_empty() && n.requests.is_empty())
    }

    /// Bounds on what a node keeps for its front ends and peers.
    pub fn check_bounds(&mut self) {
        for n in 0..self.nodes.len() {
            let Some(c) = self.core(n) else { continue };
            let s = c.status();
            let device = s.devices.iter().map(|d| d.upper_pending.max(d.lower_pending)).max().unwrap_or(0);
            let peers = s.connections.iter().flat_map(|c| &c.peer_devices);
            let peer = peers.map(|p| p.pending.max(p.unacked)).max().unwrap_or(0);
            if device.max(peer) > 10_000 {
                let text = format!("{}: a queue counts {device} or {peer} entries", self.name(n));
                self.fail(text);
            }
        }
    }
}
