//! Runs the tools of this node.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_control::{ResourceStatus, Role};
use palisade_os::file::failed;
use palisade_os::{Deadline, child};
use palisade_volume::engines::{find_unit, systemd_escape};
use palisade_volume::guard::is_set;

use crate::state::is_open;

/// Longest time for one command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// How long udev may keep a device open on a busy host.
const UDEV_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for the device of a new volume. It can have no other user, so waiting delays no refusal.
pub const NEW_DEVICE_TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes that have just connected may still be agreeing on a roster, and udev may hold the device.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);

const TIEBREAKER: &str = "palisade-tiebreaker.service";

/// Runs a program; gives what it printed.
pub fn run(program: &str, args: &[&str]) -> Result<String> {
    Ok(child::Command::new(program, args).run(COMMAND_TIMEOUT)?.checked(program)?)
}

/// Runs a program whose time grows with the size of the volume, and which must not be killed halfway.
pub fn run_to_end(program: &str, args: &[&str]) -> Result<String> {
    Ok(child::Command::new(program, args).run(child::NO_TIMEOUT)?.checked(program)?)
}

/// Runs drbdadm, which is this program under another name.
pub fn drbdadm(args: &[&str]) -> Result<String> {
    own("drbdadm", args)
}

/// Disconnects from a peer and connects again.
pub fn cycle_connection(name: &str, peer: &str) -> Result<()> {
    let connection = format!("{name}:{peer}");
    ["disconnect", "connect"].into_iter().try_for_each(|verb| drbdadm(&[verb, &connection]).map(drop))
}

/// Makes this node Primary. An asynchronous replica may first have to undo a resync, which has no time limit.
pub fn promote(name: &str, force: bool) -> Result<()> {
    let args: Vec<&str> = ["primary", name].into_iter().chain(force.then_some("--force")).collect();
    own_within("drbdsetup", &args, child::NO_TIMEOUT).map(drop)
}

/// Makes this node Secondary. Retries while the device is open, because udev probes it after each promotion and write.
pub fn demote(name: &str) -> Result<()> {
    demote_within(name, UDEV_TIMEOUT)
}

/// The same, with another timeout.
pub fn demote_within(name: &str, timeout: Duration) -> Result<()> {
    let deadline = Deadline::after(timeout);
    loop {
        match drbdadm(&["secondary", name]) {
            Err(why) if format!("{why:#}").contains("(-12)") && !deadline.is_over() => {
                deadline.sleep(POLL_INTERVAL);
            }
            result => return result.map(drop),
        }
    }
}

/// Retries a promotion or an exclusive open for [`OPEN_TIMEOUT`].
pub fn retry_while_opening<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let deadline = Deadline::after(OPEN_TIMEOUT);
    loop {
        match attempt() {
            Err(_) if !deadline.is_over() => deadline.sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

/// Runs drbdsetup in the same way. It needs no configuration.
pub fn drbdsetup(args: &[&str]) -> Result<String> {
    own("drbdsetup", args)
}

/// Runs drbdmeta in the same way.
pub fn drbdmeta(args: &[&str]) -> Result<String> {
    own("drbdmeta", args)
}

fn own(tool: &str, args: &[&str]) -> Result<String> {
    own_within(tool, args, COMMAND_TIMEOUT)
}

fn own_within(tool: &str, args: &[&str], timeout: Duration) -> Result<String> {
    let own = palisade_os::program::current().context("cannot locate the palisade executable")?;
    Ok(child::Command::new(own, [&[tool], args].concat()).run(timeout)?.checked(tool)?)
}

/// The state of a volume, if it runs.
pub fn state(name: &str) -> Result<Option<ResourceStatus>> {
    Ok(palisade_control::bundled_status(name, COMMAND_TIMEOUT)?)
}

/// Gets a state that shows whether a volume is in use. It waits for udev and LVM, which read every device for a moment.
pub fn after_probes(state: impl Fn() -> Result<Option<ResourceStatus>>) -> Result<Option<ResourceStatus>> {
    let deadline = Deadline::after(UDEV_TIMEOUT);
    loop {
        match state()? {
            Some(state) if state.role != Role::Primary && is_open(&state) && !deadline.is_over() => {
                deadline.sleep(POLL_INTERVAL);
            }
            state => return Ok(state),
        }
    }
}

/// Has systemd do something with the units of a volume, where it runs.
pub fn systemctl(verb: &str, name: &str) -> Result<()> {
    if !has_units() {
        return Ok(());
    }
    change_units(verb, &[&target(name)])
}

fn target(name: &str) -> String {
    format!("palisade@{}.target", systemd_escape(name))
}

/// Has systemd start the engine of a volume at boot, unless `palisade-tiebreaker` takes its place.
pub fn start_at_boot(name: &str) -> Result<()> {
    if !has_units() || tiebreaker_serves(name) {
        return Ok(());
    }
    // Only the next boot needs the links, and a reload takes longer with every unit. With --root, systemctl creates them
    // itself and leaves the running systemd alone.
    change_units("enable", &["--root=/", &target(name)])
}

/// Undoes [`start_at_boot`] for a volume that is being removed, also without a reload.
pub fn remove_boot_links(name: &str) -> Result<()> {
    if has_units() { change_units("disable", &["--root=/", &target(name)]) } else { Ok(()) }
}

/// Has systemd start or stop a volume, without waiting. It has planned a boot before any change is applied.
pub fn queue_job(verb: &str, name: &str) -> Result<()> {
    if !has_units() {
        return Ok(());
    }
    let units = ["target", "service"].map(|kind| format!("palisade@{}.{kind}", systemd_escape(name)));
    run("systemctl", &[verb, "--no-block", &units[0], &units[1]]).map(drop)
}

/// Takes a volume down and stops its units. Returns whether its engine was running.
pub fn take_down(name: &str) -> Result<bool> {
    let [unit, engine] =
        ["palisade", "palisaded"].map(|unit| format!("{unit}@{}.service", systemd_escape(name)));
    let show = || run("systemctl", &["show", "--property=ActiveState", "--value", &unit]).ok();
    let unit_state = has_systemd().then(show).flatten().unwrap_or_default();
    // It may have waited for its disk since the boot, and would start the engine again.
    if unit_state.trim() == "activating" {
        run("systemctl", &["stop", &unit, &engine])?;
    }
    let runs = state(name)?.is_some();
    if runs {
        drbdsetup(&["down", name])?;
    }
    // Only now, because stopping it also stops the units that use the volume.
    if unit_state.trim() == "active" {
        run("systemctl", &["stop", &unit])?;
    }
    Ok(runs)
}

pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// Whether systemd runs, and has Palisade's units. `cargo install` installs none.
pub fn has_units() -> bool {
    let has_target = |top| Path::new(top).join("systemd/system/palisade@.target").exists();
    has_systemd() && ["/lib", "/usr/lib", "/usr/local/lib", "/etc", "/run"].into_iter().any(has_target)
}

/// Whether `systemctl QUESTION UNIT` succeeds, as for `is-active`.
pub fn unit_is(question: &str, unit: &str) -> bool {
    has_systemd() && run("systemctl", &[question, "--quiet", "--", unit]).is_ok()
}

/// Enables or disables units, so that it survives a power cut.
pub fn change_units(verb: &str, units: &[&str]) -> Result<()> {
    run("systemctl", &[&[verb, "--quiet"], units].concat())?;
    // systemctl does not sync the links that it creates and removes.
    let units = Path::new("/etc/systemd/system");
    let entries = fs::read_dir(units).map_err(failed("read", units))?.flatten().map(|entry| entry.path());
    let mut directories = entries.filter(|path| path.is_dir()).chain([units.to_owned()]);
    directories.try_for_each(|path| {
        Ok(File::open(&path).and_then(|dir| dir.sync_all()).map_err(failed("sync", &path))?)
    })
}

/// Has `palisade-tiebreaker` read the configuration again. Returns false if it does not run on this node.
pub fn reload_tiebreaker() -> Result<bool> {
    if !tiebreaker_runs() {
        return Ok(false);
    }
    run("systemctl", &["reload", TIEBREAKER]).map(|_| true)
}

pub fn tiebreaker_runs() -> bool {
    tiebreaker_is("is-active")
}

fn tiebreaker_is(question: &str) -> bool {
    find_unit(TIEBREAKER).is_some() && unit_is(question, TIEBREAKER)
}

/// Whether `palisade-tiebreaker` reads this node's `drbd.conf`, now or at the next boot.
pub fn tiebreaker_shares_configuration() -> bool {
    let names_file =
        |text: String| text.lines().any(|line| !line.trim().starts_with('#') && line.contains("--config"));
    (tiebreaker_runs() || tiebreaker_is("is-enabled"))
        && !fs::read_to_string("/etc/default/palisade-tiebreaker").is_ok_and(names_file)
        && !run("systemctl", &["show", "--property=ExecStart", TIEBREAKER]).is_ok_and(names_file)
}

/// Whether `palisade-tiebreaker` votes for the volume on this node.
pub fn tiebreaker_serves(name: &str) -> bool {
    palisade_control::tiebreaker::resources().iter().any(|resource| resource.name == name)
}

/// Applies a change of the records to the running engine.
pub fn update_engine(name: &str) -> Result<()> {
    match state(name)? {
        None => Ok(()),
        Some(_) if is_set(name) => drbdsetup(&["resource-options", name, "--auto-promote=no"]).map(drop),
        // A disk or a connection that was taken down on purpose stays down.
        Some(_) => drbdadm(&["adjust", "--skip-disk", "--skip-net", name]).map(drop),
    }
}

/// Interval for polling the status of a volume.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
