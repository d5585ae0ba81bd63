//! Records under `/var/lib/palisade` that cannot be read.

use palisade_control::fenced;
use palisade_node::service::{self, files, requirements};
use palisade_node::{backup, intent, merge, pending, restore, snapshot};
use palisade_volume::store::Damaged;

use crate::problem::{Level, Problem, problem};

/// The remedy is in the text: it is no single command, and `status` prints only the text.
pub fn problems() -> Vec<Problem> {
    let fence = |path| Damaged {
        path,
        why: "that node counts as fenced".to_owned(),
        remedy: "copy it from another node".to_owned(),
    };
    let damaged = [
        intent::damaged_records(),
        pending::damaged_records(),
        snapshot::schedule::damaged_records(),
        restore::record::damaged_records(),
        merge::record::damaged_records(),
        backup::damaged_records(),
        files::damaged_records(),
        service::damaged_records(),
        requirements::damaged_records(),
        fenced::damaged().into_iter().map(fence).collect(),
    ];
    let of = |record: Damaged| problem(Level::Weak, "", "damaged record", format!("{record}."), Vec::new());
    damaged.into_iter().flatten().map(of).collect()
}
