//! `palisade snapshots`.

mod list;
pub mod view;

use anyhow::Result;
use clap::Subcommand;
use palisade_commands::volume::snapshot::{Named, attach, delete, mount, restore, schedule, take};

#[derive(Debug, Subcommand)]
pub enum Command {
    Create(take::Args),
    List(list::Args),
    Mount(mount::Args),
    /// Unmount a snapshot on this node
    Unmount(Named),
    /// Make a snapshot a read-only block device on this node, and print its path
    ///
    /// The device has the size that the volume had. It lasts until 'detach', the deletion of the snapshot, or the next boot.
    Attach(Named),
    /// Remove the block device of a snapshot on this node
    Detach(Named),
    Restore(restore::Args),
    Delete(delete::Args),
    Schedule(schedule::Args),
    /// Take the scheduled snapshots that are due, and delete the expired ones
    ///
    /// palisade-snapshots.timer runs this every minute. Without systemd, run it from cron on every replica.
    Run,
}

pub fn run(command: &Command) -> Result<()> {
    match command {
        Command::Create(args) => take::run(args),
        Command::List(args) => list::run(args),
        Command::Mount(args) => mount::mount(args),
        Command::Unmount(args) => mount::unmount(args),
        Command::Attach(args) => attach::attach(args),
        Command::Detach(args) => attach::detach(args),
        Command::Restore(args) => restore::run(args),
        Command::Delete(args) => delete::run(args),
        Command::Schedule(args) => schedule::run(args),
        Command::Run => schedule::run_due(),
    }
}
