//! Which states of a small world go on alike.
//!
//! Packets that meet in another order often leave the cores as they would have been. What a core holds is taken from its
//! debug output: a field that is new there counts by itself.

use super::moment::{Moment, REST};
use crate::disk::MetaDisk;
use crate::link::Parcel;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Begin and end of what a core only needs while packets are on their way.
const COUNTERS: [(&str, &str); 2] = [("finished_tids: [", "]"), ("pings: ", ", owes_ping_ack")];

impl Moment<'_> {
    /// Equal for states that go on alike.
    pub(super) fn key(&mut self) -> u64 {
        let at_rest = self.is_at_rest();
        let w = &mut self.run.w;
        let mut h = DefaultHasher::new();
        for n in &mut w.nodes {
            n.likeness.take_if(|_| at_rest);
            let likeness = n.likeness.get_or_insert_with(|| {
                let mut h = DefaultHasher::new();
                let mut text = format!("{:?} {:?}", n.core, n.requests);
                for (from, to) in COUNTERS.iter().filter(|_| at_rest) {
                    cut_out(&mut text, from, to);
                }
                hash_without_date(&text, w.now, &mut h);
                for drive in &n.drives {
                    drive.data.hash(&mut h);
                    // What a running core knows is on disk as well.
                    let disk = drive.meta.as_ref().filter(|_| n.core.is_none());
                    disk.map(MetaDisk::all).hash(&mut h);
                }
                h.finish()
            });
            likeness.hash(&mut h);
        }
        for (way, parcels) in w.held.iter().flatten() {
            way.hash(&mut h);
            for (_, parcel) in parcels {
                if let Parcel::Packet(packet) = parcel {
                    (&packet.head, &packet.bulk).hash(&mut h);
                }
            }
        }
        for l in w.links.values() {
            let session = l.session.as_ref().map(|s| (s.up, s.open, s.dead));
            (l.cut, l.want, l.connecting, session).hash(&mut h);
        }
        (&self.left, self.open, self.rests.saturating_sub(w.now), w.counts.0).hash(&mut h);
        h.finish()
    }
}

/// Cuts nothing if there is no end: states would seem alike that are not.
fn cut_out(text: &mut String, from: &str, to: &str) {
    let mut at = 0;
    while let Some(start) = text[at..].find(from).map(|i| at + i) {
        let Some(end) = text[start..].find(to).map(|i| start + i) else { return };
        text.replace_range(start..end, "");
        at = start;
    }
}

/// Times count from now on, and only near ones.
fn hash_without_date(text: &str, now: u64, h: &mut DefaultHasher) {
    const TIME: &str = "Time(";
    let mut parts = text.split(TIME);
    parts.next().hash(h);
    for part in parts {
        let (time, rest) = part.split_once(')').unwrap_or((part, ""));
        let time: i64 = time.parse().unwrap_or_default();
        let near = -(REST as i64)..=REST as i64;
        (time - now as i64).clamp(*near.start(), *near.end()).hash(h);
        rest.hash(h);
    }
}
