//! Runs the tools of this node.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use palisade_control::ResourceStatus;
use palisade_os::child;

use crate::manage::durable::with_path;

/// Longest time for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a program; gives what it printed.
pub fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let path = palisade_os::program::find(program).map_err(|e| e.to_string())?;
    run_at(&path, program, args, COMMAND_TIMEOUT)
}

/// Runs a program whose time grows with the size of the volume, and which must not be killed halfway.
pub fn run_to_end(program: &str, args: &[&str]) -> Result<String, String> {
    let path = palisade_os::program::find(program).map_err(|e| e.to_string())?;
    run_at(&path, program, args, Duration::MAX)
}

fn run_at(path: &Path, called: &str, args: &[&str], timeout: Duration) -> Result<String, String> {
    let output = child::Command::new(path, args).run(timeout).map_err(|e| e.to_string())?;
    if output.success() { Ok(output.stdout) } else { Err(format!("{called}: {}", output.reason())) }
}

/// Runs drbdadm, which is this program under another name.
pub fn drbdadm(args: &[&str]) -> Result<String, String> {
    own("drbdadm", args)
}

/// Runs drbdsetup in the same way. It needs no configuration.
pub fn drbdsetup(args: &[&str]) -> Result<String, String> {
    own("drbdsetup", args)
}

/// Runs drbdmeta in the same way.
pub fn drbdmeta(args: &[&str]) -> Result<String, String> {
    own("drbdmeta", args)
}

fn own(tool: &str, args: &[&str]) -> Result<String, String> {
    let own = std::env::current_exe().map_err(|e| format!("cannot locate the palisade executable: {e}"))?;
    run_at(&own, tool, &[&[tool], args].concat(), COMMAND_TIMEOUT)
}

/// The state of a volume, if it runs.
pub fn state(name: &str) -> Result<Option<ResourceStatus>, String> {
    palisade_control::bundled_status(name, COMMAND_TIMEOUT).map_err(|e| e.to_string())
}

/// Has systemd do something with the units of a volume, where it runs.
pub fn systemctl(verb: &str, name: &str) -> Result<(), String> {
    if !Path::new("/run/systemd/system").exists() {
        return Ok(());
    }
    let unit = run("systemd-escape", &["--template=palisade@.target", name])?;
    run("systemctl", &[verb, "--quiet", unit.trim()])?;
    // systemctl does not sync the links that it creates and removes.
    let units = Path::new("/etc/systemd/system");
    let entries = fs::read_dir(units).map_err(with_path(units))?.flatten().map(|entry| entry.path());
    let mut directories = entries.filter(|path| path.is_dir()).chain([units.to_owned()]);
    directories
        .try_for_each(|path| File::open(&path).and_then(|dir| dir.sync_all()).map_err(with_path(&path)))
}

/// Has `palisade-tiebreaker` read the configuration again. Returns false if it does not run on this node.
pub fn reload_tiebreaker() -> Result<bool, String> {
    const UNIT: &str = "palisade-tiebreaker.service";
    if !Path::new("/run/systemd/system").exists()
        || run("systemctl", &["is-active", "--quiet", UNIT]).is_err()
    {
        return Ok(false);
    }
    run("systemctl", &["reload", UNIT]).map(|_| true)
}
