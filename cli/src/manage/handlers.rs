//! `palisade notify` and `palisade snapshot`: each becomes a program of its own, which is installed with the handlers.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const EXIT_NOT_FOUND: i32 = 127;

/// What the notifications of the handlers do: try every sink, show what was delivered
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub struct Notify {
    /// test, status, metrics or deliver, with their options
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

/// Snapshots made before resyncs: show, revert and remove them
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub struct Snapshot {
    /// status, revert, clean or remove, with their options
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

/// Becomes the program; comes back only if it cannot be started.
pub fn become_program(name: &str, words: &[String]) -> i32 {
    let own = std::env::current_exe().unwrap_or_default();
    let places = places(&own, name);
    let Some(program) = places.iter().find(|place| place.is_file()) else {
        let places = places.map(|place| place.display().to_string()).join(" and ");
        eprintln!("palisade: {name} is not installed; looked for {places}.");
        return EXIT_NOT_FOUND;
    };
    let error = Command::new(program).args(words).exec();
    eprintln!("palisade: {} cannot be started: {error}.", program.display());
    EXIT_NOT_FOUND
}

/// Where a program is installed beside `own`, and where it is built.
fn places(own: &Path, name: &str) -> [PathBuf; 2] {
    let directory = own.parent().unwrap_or(Path::new("/usr/sbin"));
    let prefix = directory.parent().unwrap_or(Path::new("/usr"));
    [prefix.join("lib/palisade").join(name), directory.join(name)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_looked_for_in_the_same_installation() {
        let [installed, built] = places(Path::new("/opt/p/sbin/palisade"), "palisade-notify");
        assert_eq!(installed, Path::new("/opt/p/lib/palisade/palisade-notify"));
        assert_eq!(built, Path::new("/opt/p/sbin/palisade-notify"));
    }
}
