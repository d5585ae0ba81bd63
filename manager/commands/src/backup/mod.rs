//! `palisade backup`: incremental backups of a volume in a restic repository (`docs/backup.md`). [`palisade_node::backup`] reads and
//! writes the repository.
//!
//! | module | job |
//! | --- | --- |
//! | [`attempt`] | the steps of one backup; start here |
//! | [`proof`] | how the replicas agree on the digests |
//! | [`peers`], [`latest`] | the nodes that know about the backups, and the volume that each belongs to |
//! | [`manifest`] | the definition of the volume and its service in each backup |
//! | the others | the subcommands of their names; [`files`] is `restore --file` |

mod attempt;
pub mod create;
mod files;
pub mod forget;
pub(crate) mod latest;
pub mod list;
pub mod manifest;
pub(crate) mod peers;
mod proof;
pub mod restore;
pub mod run;
pub mod setup;
pub mod verify;

use palisade_node::backup::catalog::{Backup, State};
use palisade_remote::operation::Holder;
use palisade_ui::notice;

const PARTIAL: &str = "it lacks data that the service keeps outside its volume";

/// How a command has done its work. The number is the exit status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finished {
    Fully = 0,
    /// Some of the data is missing or may be wrong. restic has the same status for that.
    WithDamage = 3,
}

/// Prints what reading a backup cannot reveal. Returns the best result that such a read can have.
pub fn warn_of_state(backup: &Backup) -> Finished {
    let (why, finished) = match backup.initial_state {
        State::Unproven => (
            "not all of its data was compared with a second replica or a digest, or its database could not be checked",
            Finished::Fully,
        ),
        State::Partial => (PARTIAL, Finished::WithDamage),
        State::Undecided => {
            ("for some of its data, no replica's copy was known to be right", Finished::WithDamage)
        }
        State::Good | State::Unchecked | State::Damaged => return Finished::Fully,
    };
    notice(&format!("warning: backup {} is {}: {why}", backup.id, backup.initial_state.name()));
    finished
}

fn lock_holder(command: &str, name: &str) -> Holder {
    Holder::new(&format!("backup {command} {name}")).of(&[name])
}
