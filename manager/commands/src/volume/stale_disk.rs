//! Records the disk of a replica that a rebuild has replaced, and has its node delete it later.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_node::action::Action;
use palisade_node::stale_disk::StaleDisk;
use palisade_record::volume::{Edit, OldDisk};
use palisade_remote::view::View;
use palisade_remote::{catalog, pending, wipe};
use palisade_roster::Roster;
use palisade_ui::notice;

/// Notes the disk of a replica that is about to be dropped.
pub fn remember(view: &View, node: &str) -> Result<()> {
    let Some(path) = view.layout.member(node).and_then(|member| member.disk.as_ref()) else { return Ok(()) };
    let (path, mut disks) = (path.display().to_string(), catalog::find(&view.layout)?.old_disks);
    disks.retain(|other| other.node != node || other.path != path);
    disks.insert(OldDisk { node: node.to_owned(), path, generations: view.generations() });
    view.edit_entry(Edit::OldDisks(disks))
}

/// Records the deletion of the noted disks on the chosen nodes, once the volume no longer needs them. The `lost` replicas
/// need not be current for that.
pub fn discard(view: &View, lost: &BTreeSet<String>, is_chosen: impl Fn(&str) -> bool) -> Result<()> {
    let all = catalog::find(&view.layout).unwrap_or_default().old_disks;
    let (disks, others): (BTreeSet<_>, _) = all.into_iter().partition(|disk| is_chosen(&disk.node));
    if disks.is_empty() || view.has_undecided_data() || view.verify_difference().is_some() {
        return Ok(());
    }
    let volume = view.name().to_owned();
    let snapshots = wipe::snapshots(&view.replicas(), &volume);
    let rosters = view.states.iter().flat_map(|(_, state)| state.obstacles.rosters.values());
    let lineage =
        rosters.filter_map(|status| status.record).map(|record| Roster::from(record).lineage).next();
    view.claim()?;
    for OldDisk { node, path, generations } in
        disks.into_iter().filter(|disk| !view.layout.is_replica(&disk.node))
    {
        notice(&format!(
            "{node}: deletes {path} when it is up, unless that has anything that {volume} lacks"
        ));
        let stale = StaleDisk {
            volume: volume.clone(),
            path: path.into(),
            generations,
            lineage,
            snapshots: snapshots.clone(),
            lost: lost.clone(),
        };
        pending::store(
            &view.nodes,
            &format!("delete the old disk of {volume}"),
            Action::DeleteDisk(stale),
            [node].into(),
        )?;
    }
    pending::deliver(&view.nodes).warn();
    view.edit_entry(Edit::OldDisks(others))
}
