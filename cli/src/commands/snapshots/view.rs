//! `palisade snapshots view`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_commands::view::{self, Entry, Listing};
use palisade_control::{NewView, ViewStatus};
use palisade_os::{clock, human};
use palisade_ui::print;
use palisade_ui::text::table;
use palisade_volume::config::size;

use crate::commands::json;
use crate::outcome::exit_status;

/// Read a volume as it was at one moment, while it keeps replicating
///
/// A view is a read-only, crash-consistent image of a resource's volumes on this node, usually a Secondary. It is served
/// over NBD and as a block device, and lasts until it is deleted or the resource goes down.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Create(Create),
    List(List),
    Delete(Delete),
    Forget(Forget),
}

/// Create a view of a resource as it is now
///
/// The local disks must be UpToDate. Before a block is overwritten, the engine saves its old contents. If that fails, the
/// view fails and replication continues.
#[derive(Debug, clap::Args)]
struct Create {
    /// Name of the resource or volume
    resource: String,
    /// Name for the view
    name: String,
    /// Directory for the old blocks (default: /var/lib/drbd)
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
    /// Limit for the old blocks of each volume
    #[arg(long, value_name = "SIZE", default_value = "10G")]
    max_size: String,
    /// Serve the view over NBD only
    #[arg(long)]
    no_device: bool,
    /// Track the blocks that change from now on, under this name
    #[arg(long, value_name = "CHECKPOINT")]
    checkpoint: Option<String>,
    /// Report the blocks changed since this checkpoint, in the NBD context qemu:dirty-bitmap:CHECKPOINT
    #[arg(long, value_name = "CHECKPOINT")]
    since: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// List the views and checkpoints on this node
#[derive(Debug, clap::Args)]
struct List {
    /// List those of this resource only
    resource: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Delete a view and free its old blocks; its checkpoint stays
#[derive(Debug, clap::Args)]
struct Delete {
    /// Name of the resource or volume
    resource: String,
    /// Name of the view
    name: String,
    /// Delete it even if it is in use; its users get I/O errors
    #[arg(long)]
    force: bool,
}

/// Delete a checkpoint, and stop tracking the changes since it
#[derive(Debug, clap::Args)]
struct Forget {
    /// Name of the resource or volume
    resource: String,
    /// Name of the checkpoint
    checkpoint: String,
}

/// Runs a command, and returns its exit status.
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Create(args) => create(args),
        Command::List(args) => list(args),
        Command::Delete(Delete { resource, name, force }) => view::delete(resource, name, *force),
        Command::Forget(Forget { resource, checkpoint }) => view::forget(resource, checkpoint),
    };
    exit_status("snapshots view", result)
}

fn create(args: &Create) -> Result<()> {
    let request = NewView {
        name: args.name.clone(),
        directory: args.dir.as_ref().map(std::path::absolute).transpose().context("invalid --dir")?,
        max_size: size::parse(&args.max_size)?,
        device: !args.no_device,
        checkpoint: args.checkpoint.clone(),
        since: args.since.clone(),
    };
    let view = view::create(&args.resource, request)?;
    print(&if args.json { json(&view)? } else { describe(&view) });
    Ok(())
}

fn list(args: &List) -> Result<()> {
    let listing = view::list(args.resource.as_deref())?;
    print(&if args.json { json(&listing)? } else { tables(&listing) });
    Ok(())
}

/// Where a new view can be read.
fn describe(Entry { resource, status }: &Entry<ViewStatus>) -> String {
    let mut text = String::new();
    for volume in &status.volumes {
        text += &format!(
            "Created view {} of {resource}/{} ({}).\n",
            status.name,
            volume.volume,
            human::size(volume.size)
        );
        if let Some(device) = &volume.device {
            text += &format!("  device:  {}\n", device.display());
        }
        text += &format!("  NBD:     nbd+unix:///?socket={}\n", volume.socket.display());
        if let Some((since, changed)) = status.since.as_ref().zip(volume.changed) {
            text += &format!("  changed: {} since {since}\n", human::size(changed));
        }
    }
    text
}

fn tables(Listing { views, checkpoints }: &Listing) -> String {
    let age =
        |created: u64| human::duration(Duration::from_secs(clock::unix_seconds().saturating_sub(created)));
    let view_rows = views.iter().flat_map(|Entry { resource, status }| {
        status.volumes.iter().map(move |volume| {
            [
                format!("{resource}/{}", volume.volume),
                status.name.clone(),
                age(status.created),
                format!("{} of {}", human::size(volume.used), human::size(status.max_size)),
                volume.device.as_ref().map_or_else(|| "-".into(), |device| device.display().to_string()),
                volume.failure.as_ref().map_or_else(|| "ok".into(), |why| format!("failed: {why}")),
            ]
        })
    });
    let checkpoint_rows = checkpoints.iter().map(|Entry { resource, status }| {
        [
            format!("{resource}/{}", status.volume),
            status.name.clone(),
            age(status.created),
            human::size(status.changed),
        ]
    });
    let mut text = match views.is_empty() {
        true => "No views.\n".to_owned(),
        false => table(["VOLUME", "VIEW", "AGE", "OLD BLOCKS", "DEVICE", "STATE"], view_rows),
    };
    if !checkpoints.is_empty() {
        text += &format!("\n{}", table(["VOLUME", "CHECKPOINT", "AGE", "CHANGED"], checkpoint_rows));
    }
    text
}
