//! `palisade backup create`.

use std::time::Instant;

use anyhow::{Result, bail};
use palisade_node::backup::catalog::State;
use palisade_node::backup::repository::Repository;
use palisade_node::backup::upload::Created;
use palisade_os::human;
use palisade_remote::backups::Survey;
use palisade_remote::view::View;

use super::attempt::Attempt;
use super::{Finished, lock_holder};

/// Backs a volume up, to the repository of its settings or to an `other` one.
pub fn run(name: &str, other: Option<Repository>, is_full: bool) -> Result<(Created, Finished)> {
    let view = View::lock_to_read(name, &lock_holder("create", name))?;
    let survey = Survey::of(&view);
    if let Some(node) = &survey.running {
        bail!("a backup of '{name}' is already running on {node}");
    }
    Attempt { view: &view, survey: &survey, other, schedule: None, is_full }.run()
}

pub fn describe(Created { backup, read, added }: &Created, start: Instant) -> String {
    let [read, size, added] = [*read, backup.size, *added].map(human::size);
    let (name, id, node, time) = (&backup.volume, &backup.id, &backup.node, human::duration(start.elapsed()));
    let state =
        if backup.state == State::Good { String::new() } else { format!("; {}", backup.state.name()) };
    format!("{name}: created backup {id} on {node} in {time}; read {read} of {size}, {added} new{state}\n")
}
