//! Output that cannot be written.

use std::fs::File;
use std::process::{Command, Stdio};

fn status(args: &[&str], output: impl Fn() -> Stdio) -> Option<i32> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_palisade"));
    command.args(args).stdout(output()).stderr(output()).status().unwrap().code()
}

#[test]
fn a_closed_pipe_does_not_change_the_exit_status() {
    for args in [&["config", "example"][..], &["config", "example", "unknown"]] {
        assert_eq!(status(args, || std::io::pipe().unwrap().1.into()), status(args, Stdio::null));
    }
}

#[test]
fn a_full_disk_is_an_error() {
    assert_eq!(status(&["config", "example"], Stdio::null), Some(0));
    assert_eq!(status(&["config", "example"], || File::create("/dev/full").unwrap().into()), Some(1));
}
