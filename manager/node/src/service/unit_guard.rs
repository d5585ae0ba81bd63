//! Keeps systemd from starting the unit of a service without its volume: for a socket, a timer, another unit, or the upgrade of a
//! package. The drop-in is in `/etc`, because all that can happen before Pacemaker runs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use palisade_os::file;
use palisade_pacemaker::cib::Cib;
use palisade_volume::config::is_local;

use super::in_cluster::Service;
use super::kind;
use crate::example::volume::id;
use crate::tool;

const UNITS: &str = "/etc/systemd/system";
const DROP_IN: &str = "palisade-volume.conf";

fn path(unit: &str) -> PathBuf {
    Path::new(UNITS).join(format!("{unit}.service.d")).join(DROP_IN)
}

/// Unlike an assertion, a condition does not fail the upgrade of a package that restarts the unit.
pub fn install(unit: &str, mount: &str) -> Result<()> {
    let text = format!(
        "# Created by 'palisade service': this unit must not run without its volume.\n[Unit]\nConditionPathIsMountPoint={}\n",
        mount.replace('%', "%%")
    );
    if fs::read_to_string(path(unit)).is_ok_and(|found| found == text) {
        return Ok(());
    }
    file::replace(&path(unit), text, file::PUBLIC)?;
    tool::run("systemctl", &["daemon-reload"]).map(drop)
}

/// The caller reloads systemd.
pub fn remove(unit: &str) -> Result<()> {
    let path = path(unit);
    file::remove(&path)?;
    // It may have the administrator's drop-ins too.
    let _ = path.parent().map(fs::remove_dir);
    Ok(())
}

/// Guards exactly the units that this node may run: also those of an earlier release, and none that was deleted while it was down.
pub fn update(cib: &Cib) -> Result<()> {
    // Such a command changes the drop-in and the CIB at different times.
    if !super::INTENTS.all::<super::Intent>().is_empty() {
        return Ok(());
    }
    let own = Service::all(cib).into_iter().filter(|one| one.replicas.iter().any(|node| is_local(node)));
    // A unit that the administrator has added to the group may start before the file system.
    let unit_of = |service: &Service| kind::unit_of(cib, cib.resource(&id("unit", &service.name))?);
    let wanted: Vec<(&str, String)> = own.filter_map(|one| unit_of(&one).zip(one.mount)).collect();
    for entry in fs::read_dir(UNITS).into_iter().flatten().flatten() {
        if let Some(unit) = entry.file_name().to_str().and_then(|name| name.strip_suffix(".service.d"))
            && file::exists(&path(unit))
            && wanted.iter().all(|(other, _)| *other != unit)
        {
            remove(unit)?;
            tool::run("systemctl", &["daemon-reload"])?;
        }
    }
    wanted.iter().try_for_each(|(unit, mount)| install(unit, mount))
}
