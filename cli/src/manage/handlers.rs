//! `palisade notify` and `palisade snapshot`: each becomes a program of its own, which is installed with the handlers.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const EXIT_NOT_FOUND: i32 = 127;

/// Test the notification sinks and show delivery status
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub struct Notify {
    /// Subcommand (test, status, metrics or deliver) and its options
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

/// Show, revert or remove the snapshots taken before resyncs
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub struct Snapshot {
    /// Subcommand (status, revert, clean or remove) and its options
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

/// Becomes the program; comes back only if it cannot be started.
pub fn become_program(name: &str, words: &[String]) -> i32 {
    let own = std::env::current_exe().unwrap_or_default();
    let paths = candidate_paths(&own, name);
    let Some(program) = paths.iter().find(|path| path.is_file()) else {
        let paths = paths.map(|path| path.display().to_string()).join(" and ");
        eprintln!("palisade: {name} is not installed; tried {paths}.");
        return EXIT_NOT_FOUND;
    };
    let error = Command::new(program).args(words).exec();
    eprintln!("palisade: cannot execute {}: {error}.", program.display());
    EXIT_NOT_FOUND
}

/// The program's path in the installation of `own`, and in its build directory.
fn candidate_paths(own: &Path, name: &str) -> [PathBuf; 2] {
    let directory = own.parent().unwrap_or(Path::new("/usr/sbin"));
    let prefix = directory.parent().unwrap_or(Path::new("/usr"));
    [prefix.join("lib/palisade").join(name), directory.join(name)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_looked_for_in_the_same_installation() {
        let [installed, built] = candidate_paths(Path::new("/opt/p/sbin/palisade"), "palisade-notify");
        assert_eq!(installed, Path::new("/opt/p/lib/palisade/palisade-notify"));
        assert_eq!(built, Path::new("/opt/p/sbin/palisade-notify"));
    }
}
