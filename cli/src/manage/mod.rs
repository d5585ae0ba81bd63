//! Commands that set something up or change it.
//!
//! | command | module |
//! | --- | --- |
//! | `palisade volume` | [`volume`], one file for each subcommand |
//! | `palisade split-brain` | [`split_brain`] |
//! | `palisade tls` | [`tls`] |
//! | `palisade example` | [`example`] |
//! | `palisade upgrade-engine` | [`upgrade_engine`] |
//! | `palisade notify`, `palisade snapshot` | [`handlers`] executes the programs of `notify-handlers/` and `snapshot-handlers/` |
//!
//! The first three reach the other nodes through [`remote`], get their disks from [`storage`], and report through [`errors`].

mod errors;
pub mod example;
pub mod handlers;
mod remote;
pub mod split_brain;
mod storage;
pub mod tls;
pub mod upgrade_engine;
pub mod volume;

/// Prints a command's errors, if any, and returns its exit status.
fn exit_status(command: &str, result: anyhow::Result<()>) -> i32 {
    let Err(error) = result else { return 0 };
    for reason in errors::Errors::from(error).messages() {
        let reason = reason.trim_end().trim_end_matches('.');
        eprintln!("palisade {command}: {reason}{}", if reason.ends_with('?') { "" } else { "." });
    }
    1
}
