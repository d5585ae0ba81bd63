//! `palisade monitor notify` and `palisade snapshots resync`: each executes a program of its own, which is installed with the handlers.

use std::os::unix::process::CommandExt;
use std::process::Command;

use palisade_os::program::Program;
use palisade_ui::errln;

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

/// Replaces this process with the program. Returns only if that fails.
pub fn exec_program(program: Program, words: &[String]) -> i32 {
    match program.find() {
        Ok(path) => {
            let error = Command::new(&path).args(words).exec();
            errln!("palisade: cannot execute {}: {error}.", path.display());
        }
        Err(error) => errln!("palisade: {error}"),
    }
    EXIT_NOT_FOUND
}
