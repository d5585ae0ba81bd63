//! Engines from before an upgrade. An upgrade stops none of them: each serves its resource until that is started anew.

use std::fs::read_link;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use palisade_control::{Client, running_resources, socket_path};
use palisade_os::program::ENGINE;
use palisade_ui::errln;

use crate::engines::namespace::proc_dir;

/// The state was read already, so an engine that does not answer now is not worth a long wait.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Names the old engines of these resources, or of all without names.
///
/// On standard error: programs parse what `status` prints on standard output, which stays as the reference has it.
pub fn tell(resources: &[String]) {
    let mut running = running_resources().unwrap_or_default();
    running.retain(|name| resources.is_empty() || resources.contains(name));
    for (name, version) in outdated(running) {
        errln!(
            "{name}: an old engine (version {version}) is still running; palisaded was replaced after it started. \
             To switch to the new one, restart the resource or run 'palisade upgrade engine {name}'."
        );
    }
}

/// Those of these resources whose engine is old, each with its version.
pub fn outdated(resources: impl IntoIterator<Item = String>) -> impl Iterator<Item = (String, String)> {
    let installed = ENGINE.find().ok().and_then(|program| program.metadata().ok());
    resources.into_iter().filter_map(move |name| {
        let installed = installed.as_ref()?;
        // An engine makes its socket when it starts. One that is younger than the program need not be woken to ask.
        let is_younger = socket_path(&name).metadata().is_ok_and(|socket| {
            (socket.mtime(), socket.mtime_nsec()) > (installed.ctime(), installed.ctime_nsec())
        });
        let version = (!is_younger).then(|| version_if_old(&name))??;
        Some((name, version))
    })
}

pub fn runs_replaced_program(pid: i32) -> bool {
    is_replaced(&proc_dir(), pid)
}

/// The version of an engine whose program was replaced. Two builds may have the same number, so the process decides.
pub fn version_if_old(resource: &str) -> Option<String> {
    let client = Client::connect(resource, CONNECT_TIMEOUT).ok()?;
    let engine = getsockopt(&client, sockopt::PeerCredentials).ok()?;
    runs_replaced_program(engine.pid()).then(|| client.engine_version().to_owned())
}

/// Whether the program of a process was removed, and another one is in its place.
fn is_replaced(proc: &Path, pid: i32) -> bool {
    let program = read_link(proc.join(pid.to_string()).join("exe")).unwrap_or_default();
    let removed = program.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    removed.is_some_and(|path| Path::new(path).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "replaces a program as a package manager does")]
    fn a_process_is_old_when_its_program_was_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (program, new) = (dir.path().join("engine"), dir.path().join("new"));
        std::fs::copy("/bin/sleep", &program).unwrap();
        std::fs::copy("/bin/sleep", &new).unwrap();
        let mut process = std::process::Command::new(&program).arg("60").spawn().unwrap();
        let pid = i32::try_from(process.id()).unwrap();
        let proc = Path::new("/proc");
        let before = is_replaced(proc, pid);
        std::fs::rename(new, &program).unwrap();
        let after = is_replaced(proc, pid);
        std::fs::remove_file(&program).unwrap();
        let removed = is_replaced(proc, pid);
        process.kill().unwrap();
        process.wait().unwrap();
        assert_eq!((before, after, removed), (false, true, false));
    }
}
