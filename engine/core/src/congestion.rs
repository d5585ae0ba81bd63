//! A connection that cannot keep up: `on-congestion` (`spec/state-machine.md` §12.1, `spec/wire-protocol.md` §9.13).
//!
//! With `pull-ahead` the Primary notes its writes in the place of sending them. It is Ahead then, and the peer is Behind: a
//! consistent copy of the past. When the peer has confirmed all that was sent, it gets what was noted. Both know that from
//! the notes, so they exchange no bitmaps.
//!
//! A learner gets no notes, which would fill the connection again. The owner releases it, and orders an ordinary resync later.

use crate::config::OnCongestion;
use crate::connection::{BitmapExchange, OwnBitmap};
use crate::core::Core;
use crate::core::tags::{AfterHandler, Todo};
use crate::types::{NodeId, Time, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState, WireProtocol};
use std::time::Duration;

/// The connection has to be free for so long before the resync begins.
const SETTLES: Duration = Duration::from_secs(1);

impl Core {
    /// Sectors of writes that were sent to the peer, and that it has not confirmed.
    fn on_their_way(&self, n: NodeId) -> u64 {
        self.conns.get(&n).map_or(0, |c| c.sent_epochs.sectors())
    }

    /// What to do if the connection cannot keep up. The promise of protocols B and C leaves no choice.
    fn on_congestion(&self, n: NodeId) -> OnCongestion {
        let of_a = self.conns.get(&n).filter(|c| c.net.protocol == WireProtocol::A);
        of_a.map_or(OnCongestion::Block, |c| c.net.on_congestion)
    }

    /// A write was sent to the peer: looks whether too much is on its way.
    pub(crate) fn watch_congestion(&mut self, n: NodeId, v: VolumeNr) {
        if self.on_congestion(n) == OnCongestion::Block || self.protocol_for(n, v) != WireProtocol::A {
            return;
        }
        let Some(c) = self.conns.get(&n) else { return };
        let (fill, extents) = (u64::from(c.net.congestion_fill), c.net.congestion_extents);
        let (sectors, held) = (self.on_their_way(n), self.attached(v).map_or(0, |l| l.al.held()));
        let reached = if fill > 0 && sectors >= fill {
            format!("Congestion-fill threshold reached ({sectors} >= {fill})")
        } else if held >= extents as usize {
            format!("Congestion-extents threshold reached ({held} >= {extents})")
        } else {
            return;
        };
        if !self.todo.contains(&Todo::Congested(n)) {
            self.info((n, v), reached);
            self.todo(Todo::Congested(n));
        }
    }

    pub(crate) fn congested(&mut self, n: NodeId) {
        // The end of what is on its way is what ends it. A change that the nodes agree on, a verify for instance, counts on
        // the replication state of this moment; the next write looks again.
        if self.on_their_way(n) == 0 || !self.is_primary() || self.transaction.is_some() {
            return;
        }
        match self.on_congestion(n) {
            OnCongestion::Block => {}
            OnCongestion::Disconnect => self.disconnect_now(n),
            OnCongestion::PullAhead => {
                self.close_epoch();
                for v in self.vnrs() {
                    if self.is_fed_asynchronously(n, v) {
                        self.update_connection(n, |c| c.link.congested = true);
                        self.release_learners(v, n.mask());
                    }
                }
                let gets_writes =
                    |r| matches!(r, ReplState::Established | ReplState::SyncSource | ReplState::PausedSyncS);
                let volumes: Vec<VolumeNr> = self
                    .vnrs()
                    .into_iter()
                    .filter(|v| {
                        self.st.disk(*v) == DiskState::UpToDate
                            && self.protocol_for(n, *v) == WireProtocol::A
                            && gets_writes(self.st.repl(n, *v))
                            && self.st.pdsk(n, *v) >= DiskState::Inconsistent
                    })
                    .collect();
                self.force("congestion", |s| {
                    for v in volumes {
                        s.set_repl(n, v, ReplState::Ahead);
                    }
                });
            }
        }
    }

    /// The peer has confirmed writes: a resync may follow if these were the last.
    pub(crate) fn congestion_eases(&mut self, n: NodeId) {
        let congested = self.conns.get(&n).is_some_and(|c| c.link.congested);
        let ahead = (congested || !self.volumes_ahead(n).is_empty()) && self.on_their_way(n) == 0;
        let free_at = self.now + SETTLES;
        self.update_connection(n, |c| c.link.free_at = ahead.then_some(free_at));
    }

    fn volumes_ahead(&self, n: NodeId) -> Vec<VolumeNr> {
        self.vnrs().into_iter().filter(|v| self.st.repl(n, *v) == ReplState::Ahead).collect()
    }

    pub(crate) fn congestion_deadline(&self) -> Option<Time> {
        self.conns.values().filter_map(|c| c.link.free_at).min()
    }

    pub(crate) fn congestion_timer(&mut self) {
        if self.conns.values().all(|c| c.link.free_at.is_none()) {
            return;
        }
        for n in self.peers() {
            let due =
                |c: &mut crate::connection::Connection| c.link.free_at.take_if(|t| *t <= self.now).is_some();
            if !self.conns.get_mut(&n).is_some_and(due) {
                continue;
            }
            self.update_connection(n, |c| c.link.congested = false);
            self.rosters_due();
            for v in self.volumes_ahead(n) {
                let pause = self.st.pds.get(&(n, v)).is_some_and(|p| p.pause.any());
                if self.regime(v).orders_resyncs() {
                    self.force("congestion", |s| s.set_repl(n, v, ReplState::Established));
                } else if pause {
                    // A kernel that is Behind takes no resync that begins with a pause.
                    let again = self.now + SETTLES;
                    self.update_connection(n, |c| c.link.free_at = Some(again));
                } else {
                    self.resync_what_was_noted(n, v, true);
                }
            }
        }
    }

    /// The handler may still object. Then both go on without an exchange of bitmaps.
    pub(crate) fn resync_what_was_noted(&mut self, n: NodeId, v: VolumeNr, source: bool) {
        let (exchange, generation) = (self.id(), self.my_generation(v));
        let bitmap = BitmapExchange {
            serial: exchange,
            generation,
            own: OwnBitmap::Sent,
            ..BitmapExchange::default()
        };
        self.update_peer_device(n, v, |p| p.link.bitmap = bitmap);
        if !source {
            self.resync_target_starts(n, v);
        }
        self.before_resync(n, v, source, AfterHandler::BeforeResync { peer: n, vnr: v, source, exchange });
    }
}
