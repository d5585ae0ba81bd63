//! Who reads what `drbdsetup show` prints.
//!
//! `drbdadm adjust` before 9.32 stumbles over `_cstate` and knows `_is_standalone` instead (`spec/cli.md` §14).
//! Nothing that it passes on tells its version, so it is asked. Every other reader gets the form of 9.34.

use std::fs;
use std::path::Path;
use std::time::Duration;

use palisade_os::child;
use palisade_volume::engines::namespace;

/// The first version that reads `_cstate`.
const CSTATE_SINCE: u32 = 0x09_20_00;
const VERSION_TIMEOUT: Duration = Duration::from_secs(3);

/// The text of `drbdsetup show` as our caller reads it.
pub fn adapted(text: String) -> String {
    if is_old_drbdadm() { before_9_32(&text) } else { text }
}

/// Whether a `drbdadm` older than 9.32 started this process.
fn is_old_drbdadm() -> bool {
    let parent = nix::unistd::getppid().as_raw();
    let exe = namespace::proc_dir().join(parent.to_string()).join("exe");
    let is_drbdadm =
        fs::read_link(&exe).is_ok_and(|path| path.file_name().is_some_and(|name| name == "drbdadm"));
    is_drbdadm && version(&exe).is_some_and(|code| code < CSTATE_SINCE)
}

fn version(drbdadm: &Path) -> Option<u32> {
    let version = child::Command::new(drbdadm, ["--version"]).arg0("drbdadm").in_foreground();
    version_code(&version.run(VERSION_TIMEOUT).ok()?.stdout)
}

fn version_code(text: &str) -> Option<u32> {
    let code = text.lines().find_map(|line| line.strip_prefix("DRBDADM_VERSION_CODE=0x"))?;
    u32::from_str_radix(code.trim(), 16).ok()
}

fn before_9_32(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        match line.trim_start().strip_prefix("_cstate ") {
            None => out.push_str(line),
            Some(state) if state.trim_end() == "StandAlone;" => {
                out.push_str(&line.replacen("_cstate StandAlone;", "_is_standalone;", 1));
            }
            Some(_) => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_readers_are_told_of_standalone_connections_only() {
        let text = "connection {\n    _cstate StandAlone;\n    net {\n        _name \"_cstate x\";\n    }\n}\n\
                    connection {\n    _cstate Connected;\n}\n";
        assert_eq!(
            before_9_32(text),
            "connection {\n    _is_standalone;\n    net {\n        _name \"_cstate x\";\n    }\n}\n\
             connection {\n}\n"
        );
    }

    #[test]
    fn the_version_is_read_from_the_assignments() {
        assert_eq!(version_code("A=1\nDRBDADM_VERSION_CODE=0x091600\nB=2\n"), Some(0x09_16_00));
        assert_eq!(version_code("DRBDADM_VERSION=9.22.0\n"), None);
    }
}
