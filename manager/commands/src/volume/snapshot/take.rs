//! `palisade snapshots create`.

use anyhow::Result;
use palisade_control::DiskState;
use palisade_node::message::Task;
use palisade_os::clock::unix_millis;
use palisade_remote::dry_run;
use palisade_remote::operation::Holder;
use palisade_remote::view::View;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::layout::check_name;
use palisade_volume::storage::snapshots::Tag;

use crate::volume::moment;

/// Take a snapshot of a volume on every node that has a disk
///
/// A mounted file system is frozen and writes are suspended while the snapshots are taken. They are ordinary LVM or
/// ZFS snapshots, or reflink copies in a directory pool, which needs XFS or btrfs.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// Suffix for the snapshot names (default: the current time)
    label: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let now = || jiff::ZonedDateTime::now().strftime("%Y%m%d-%H%M%S").to_string();
    let label = args.label.clone().unwrap_or_else(now);
    check_name(&label)?;
    take(
        &View::lock_to_read(name, &Holder::new(&format!("snapshots create {name}")).of(&[name]))?,
        &label,
        None,
    )
}

/// Fails unless the replicas can get a snapshot with this label.
pub fn check(view: &View, label: &str) -> Result<()> {
    view.check_not_half_written()?;
    // A node that is cut off may have old data.
    view.current_replica(&[])?;
    let has_disk = |host: &str| {
        view.state(host)
            .is_some_and(|state| state.devices.iter().all(|device| device.disk_state > DiskState::Failed))
    };
    let task = Task::CheckSnapshot { name: view.name().to_owned(), label: label.to_owned() };
    view.nodes.chosen::<()>(has_disk, &task).map(drop)
}

/// Takes a snapshot on every current replica, and prints their names. `schedule` is the ID of the one that asks for it.
pub fn take(view: &View, label: &str, schedule: Option<&str>) -> Result<()> {
    let View { nodes, layout, .. } = view;
    let name = &layout.name;
    check(view, label)?;
    dry_run::stop(|| [format!("{name}: would get the snapshot '{label}' on each current replica")])?;
    let (created, resumed) = moment::hold(view, label, |moment| {
        for member in layout.replicas().filter(|member| !moment.has(&member.host)) {
            notice(&format!(
                "{}: no snapshot taken: the replica is unreachable, disconnected or not UpToDate",
                member.host
            ));
        }
        let tag = Tag {
            volume: name.clone(),
            label: label.to_owned(),
            time_ms: unix_millis(),
            bytes: moment.bytes,
            schedule: schedule.map(str::to_owned),
        };
        let task = Task::Snapshot { name: name.clone(), label: label.to_owned(), tag: Some(tag) };
        nodes.chosen::<String>(|host| moment.has(host), &task)
    });
    let created = created.map_err(|why| {
        let mut reasons = Errors::from(why);
        reasons.ok(nodes.each::<()>(|_| Some(Task::DropSnapshots)));
        reasons
    })?;
    for (node, snapshot) in created {
        outln!("{node}: {snapshot}");
    }
    resumed
}
