//! Runs a storage tool, and logs the command and its result at debug level.

use std::time::Duration;

use palisade_os::child::{self, Output};

use crate::{Result, StorageError};

/// Timeout of one command, unless the caller's deadline comes first.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// `lvs` prints about 450 bytes for each volume.
const OUTPUT_BYTES_MAX: usize = 256 << 20;

/// A non-zero exit code is not an error here.
pub fn run(program: &str, args: &[&str], timeout: Duration) -> Result<Output> {
    let output = child::Command::new(program, args)
        .envs([("LVM_SUPPRESS_FD_WARNINGS", "1")])
        .output_bytes_max(OUTPUT_BYTES_MAX)
        .run(timeout);
    let command = format!("{program} {}", args.join(" "));
    match &output {
        Ok(output) => tracing::debug!("{command}: exit code {} {}", output.code, output.stderr_line()),
        Err(error) => tracing::debug!("{command}: {error}"),
    }
    Ok(output?)
}

/// Returns standard output if the tool succeeded. The error quotes the command without its tags, which are long.
pub fn checked(program: &str, args: &[&str], output: Output) -> Result<String> {
    if output.success() {
        return Ok(output.stdout);
    }
    let mut is_tag = false;
    let shown = args.iter().filter(|arg| !(std::mem::replace(&mut is_tag, **arg == "--addtag") || is_tag));
    let command = shown.fold(program.to_owned(), |line, arg| format!("{line} {arg}"));
    Err(StorageError::Tool { command, code: output.code, reason: output.reason() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_command_is_quoted_without_its_tags() {
        let output = Output { code: 5, stdout: String::new(), stderr: "  No space.\n".to_owned() };
        let error = checked("lvcreate", &["-s", "--addtag", "a", "--addtag", "b", "vg/a"], output);
        assert_eq!(error.unwrap_err().to_string(), "'lvcreate -s vg/a' failed with exit code 5: No space.");
    }
}
