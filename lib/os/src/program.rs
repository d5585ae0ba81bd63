//! Finds programs: those of the system, and Palisade's own.
#![expect(clippy::disallowed_methods, reason = "the one place")]

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use crate::child::ChildError;

/// Searched after `$PATH`, which may lack the sbin directories (`spec/ocf-agents.md` §1.2).
const SYSTEM_DIRECTORIES: [&str; 5] = ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/bin", "/bin"];

/// Finds an executable in `$PATH` and then in the system's directories. A name with a slash is a path.
pub fn find(name: impl AsRef<OsStr>) -> Result<PathBuf, ChildError> {
    which::which_in(&name, Some(search_path()), ".")
        .map_err(|_| ChildError::NotFound { program: name.as_ref().to_string_lossy().into_owned() })
}

/// `$PATH` with the system's directories appended where they are missing.
pub(crate) fn search_path() -> OsString {
    let mut directories: Vec<PathBuf> =
        std::env::var_os("PATH").map_or_default(|path| std::env::split_paths(&path).collect());
    for extra in SYSTEM_DIRECTORIES {
        if !directories.iter().any(|have| have == Path::new(extra)) {
            directories.push(extra.into());
        }
    }
    std::env::join_paths(directories).unwrap_or_else(|_| SYSTEM_DIRECTORIES.join(":").into())
}

/// The executable of this process.
///
/// # Errors
/// `/proc` is not mounted.
pub fn current() -> std::io::Result<PathBuf> {
    std::env::current_exe()
}

/// One of Palisade's programs.
#[derive(Debug, Clone, Copy)]
pub struct Program {
    /// Its file name.
    pub name: &'static str,
    /// Where it is installed, below the prefix.
    directory: &'static str,
    /// The environment variable that overrides the search.
    variable: Option<&'static str>,
}

/// The command line.
pub const CLI: Program = Program { name: "palisade", directory: "sbin", variable: Some("PALISADE_ADMIN") };
/// The replication engine.
pub const ENGINE: Program = Program { name: "palisaded", directory: "sbin", variable: Some("PALISADED") };
/// The manager.
pub const MANAGER: Program = Program { name: "palisade-manager", directory: "lib/palisade", variable: None };
/// The fence handlers.
pub const FENCE_PEER: Program =
    Program { name: "palisade-fence-peer", directory: "lib/palisade", variable: Some("PALISADE_FENCE_PEER") };
/// The notification handlers.
pub const NOTIFY: Program = Program { name: "palisade-notify", directory: "lib/palisade", variable: None };
/// The snapshot handlers.
pub const SNAPSHOT: Program =
    Program { name: "palisade-snapshot", directory: "lib/palisade", variable: None };

impl Program {
    /// Finds the program: by its variable, else in the installation or build of this process, else on the system.
    pub fn find(self) -> Result<PathBuf, ChildError> {
        if let Some(path) = self.variable.and_then(std::env::var_os).filter(|path| !path.is_empty()) {
            return Ok(path.into());
        }
        self.find_from(&current().unwrap_or_default())
    }

    fn find_from(self, caller: &Path) -> Result<PathBuf, ChildError> {
        let is_below_prefix =
            |directory: &&Path| ["sbin", "lib", "libexec"].iter().any(|end| directory.ends_with(end));
        let prefixes = caller.ancestors().filter(is_below_prefix).filter_map(Path::parent);
        let installed =
            prefixes.chain(["/usr", "/usr/local"].map(Path::new)).map(|prefix| prefix.join(self.directory));
        let mut directories = caller.parent().map(Path::to_owned).into_iter().chain(installed);
        directories
            .find_map(|directory| find(directory.join(self.name)).ok())
            .map_or_else(|| find(self.name), Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn install(path: &Path, mode: u32) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "").unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn only_executables_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tool");
        install(&path, 0o644);
        assert!(matches!(find(&path), Err(ChildError::NotFound { .. })));
        install(&path, 0o755);
        assert_eq!(find(&path).unwrap(), path);
        assert!(find("sh").is_ok());
    }

    #[test]
    fn our_programs_are_found_in_the_installation_of_the_caller() {
        let root = tempfile::tempdir().unwrap();
        for (program, caller, expected) in [
            (CLI, "a/lib/ocf/resource.d/palisade/drbd", "a/sbin/palisade"),
            (CLI, "b/libexec/palisade/palisade-agents", "b/sbin/palisade"),
            (NOTIFY, "a/sbin/palisade", "a/lib/palisade/palisade-notify"),
            (ENGINE, "target/debug/palisade", "target/debug/palisaded"),
        ] {
            let expected = root.path().join(expected);
            install(&expected, 0o755);
            assert_eq!(program.find_from(&root.path().join(caller)).unwrap(), expected);
        }
    }
}
