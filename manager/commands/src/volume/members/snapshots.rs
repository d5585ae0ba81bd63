//! Gives a new replica the snapshots before the others learn of it. As a member that is not running, it would count against
//! their quorum for as long as that takes.

use anyhow::{Result, bail};
use palisade_node::seed::Step;
use palisade_remote::view::View;
use palisade_volume::config::edit;
use palisade_volume::config::layout::disk_bytes;

use super::plan::{Join, file_for_newcomer, size_on};
use crate::volume::all_connected;
use crate::volume::placement::thin_bytes;
use crate::volume::snapshot::copy;

pub fn copy(view: &View, join: &Join) -> Result<()> {
    let (bytes, allocated) = size_on(view, view.current_replica(&[&join.host])?)?;
    let reserved = allocated.map_or_else(|| disk_bytes(bytes), |allocated| allocated + thin_bytes(bytes));
    let copy = || copy::run(view, view.nodes.get(&join.host)?, bytes, reserved);
    // A command about whole nodes has plans for other volumes too, which must not change meanwhile.
    let Some(mut volumes) = view.nodes.operation().holder.volumes.clone() else { return copy() };
    volumes.insert(view.name().to_owned());
    view.nodes.reserving(volumes, copy)
}

/// Checks that the plan, which may be hours old, still holds. Returns the volume as it is now.
pub fn finish(view: &View, join: &Join) -> Result<View> {
    let (name, host, view) = (view.name(), &join.host, view.again()?);
    view.check_agreed()?;
    if let Some(old) = join.ousts.as_ref().filter(|old| view.state(old).is_some()) {
        bail!("{old} runs '{name}' again; repeat the command");
    }
    view.current_replica(&[host])?;
    let mut replicas = view.replica_states();
    replicas.retain(|(_, state)| !state.is_asynchronous());
    all_connected(name, &replicas)?;
    view.claim()?;
    let text = file_for_newcomer(name, &edit::apply(name, &view.text, &join.edits)?)?;
    view.nodes.get(host)?.request::<()>(&Step::Close { text }.of(name))?;
    Ok(view)
}
