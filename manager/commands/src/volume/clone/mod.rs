//! `palisade volume clone`.
//!
//! If every replica of the clone has the [`origin`] in the same pool, and the pool allows it, the new disks share its blocks.
//! Otherwise the clone is created empty, and filled as by a [restore](super::restore). Neither way takes a temporary snapshot.
//! The guard of a restore is set before anything is created and lifted last, so an [`earlier`] clone that has it on all its
//! nodes has never been served.

mod earlier;
mod origin;

use anyhow::{Context, Result, ensure};
use palisade_node::message::{Facts, Task};
use palisade_plan::units::Delay;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Absent, Nodes};
use palisade_remote::view::{View, find_layout, lock_holder};
use palisade_remote::{catalog, dry_run, wipe};
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::layout::{Layout, check_name, check_volume_name};
use palisade_volume::config::network::Network;
use palisade_volume::guard::restore::{Kind, Restore};

use super::restore::{Options, Request, Source, new_volume, record};
use super::{check_unused, create};
use crate::check_spelling;
use earlier::Earlier;
use origin::Origin;

/// Copy a volume or one of its snapshots to a new, independent volume
///
/// The volume may be in use. In a thin pool of LVM or a directory with reflinks, no data is copied. If the command is
/// interrupted, repeat it to resume. If the clone exists, the command changes nothing and succeeds.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Name of the clone
    new: String,
    /// Clone this snapshot instead of the current data
    #[arg(long, value_name = "LABEL")]
    snapshot: Option<String>,
    /// Read the snapshot on this node, and do not compare it with those of the other replicas
    #[arg(long, value_name = "NODE", requires = "snapshot")]
    from: Option<String>,
    /// Nodes that store the clone (default: those of the volume, and its first diskless node as tiebreaker)
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE")]
    on: Vec<String>,
    /// Tiebreaker of the clone
    #[arg(long, value_name = "NODE")]
    tiebreaker: Option<String>,
    /// Pool of the clone (default: that of the volume)
    #[arg(long)]
    pool: Option<String>,
    /// Allow a size above the free space, as for 'create'
    #[arg(long)]
    sparse: bool,
    /// Replication network of the clone, such as 10.0.1.0/24 (default: that of the volume's policy)
    #[arg(long)]
    network: Option<Network>,
    /// Use only pools whose new disks read as zeroes, as for 'create'
    #[arg(long)]
    zeroed: bool,
    /// Allow two Primaries at once, as for 'create'
    #[arg(long)]
    live_migration: bool,
    #[command(flatten)]
    platform: create::platform::Options,
}

impl Args {
    /// Empty for the current data.
    fn label(&self) -> &str {
        self.snapshot.as_deref().unwrap_or_default()
    }

    /// Also part of the stored [`earlier::comment`].
    fn origin(&self) -> String {
        let snapshot = self.snapshot.as_ref().map(|label| format!("snapshot '{label}' of "));
        format!("{}'{}'", snapshot.unwrap_or_default(), self.name)
    }

    fn options(&self) -> Options {
        let (on, tiebreaker, pool) = (self.on.clone(), self.tiebreaker.clone(), self.pool.clone());
        Options { on, tiebreaker, pool, network: self.network, ..Options::default() }
    }

    fn report_unchanged(&self, Layout { name, minor, .. }: &Layout) {
        outln!("{name}: already cloned from {} as /dev/drbd{minor}; nothing was changed", self.origin());
    }
}

pub fn run(args: &Args) -> Result<()> {
    let Args { name, new, .. } = args;
    check_volume_name(new)?;
    args.snapshot.as_deref().map(check_name).transpose()?;
    ensure!(new != name, "'{new}' is the original; choose another name for its clone");
    let holder = lock_holder(&format!("clone {name} {new}"), name).of(&[name, new]);
    // The origin may be gone by now, or a node down.
    if earlier::is_finished_here(args) {
        let clone = View::lock_as(new, &[], &holder)?;
        if let Earlier::Finished(layout) = earlier::find(args, &clone.nodes, &clone.facts)? {
            args.report_unchanged(&layout);
            return Ok(());
        }
    }
    let (original, options) = (find_layout(name, &[])?, args.options());
    let hosts = new_volume::hosts(&options, new, Some(&original))?;
    check_spelling(&hosts, &original.hosts())?;
    let view = View::lock_as(name, &Vec::from_iter(hosts.iter().map(String::as_str)), &holder)?;
    let nodes = view.nodes.only(|host| hosts.contains(host));
    let facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: new.clone(), disk: None }))?;
    let earlier = earlier::find(args, &nodes, &facts)?;
    if let Earlier::Finished(layout) = &earlier {
        args.report_unchanged(layout);
        return Ok(());
    }
    let (origin, label) = (Origin::find(args, &view)?, args.label());
    let record =
        Request { name, kind: Kind::Clone, label, typed: label, names_files: false, options: &options }
            .record(new, &facts)?;
    let size = origin.bytes.next_multiple_of(new_volume::BLOCK_BYTES);
    if matches!(earlier, Earlier::Unfinished { .. }) {
        wipe::check_resumable(&nodes, new)?;
        dry_run::stop(|| [format!("{new}: the interrupted clone would be completed")])?;
    }
    let layout = match earlier {
        Earlier::Unfinished { layout, bytes } if bytes == Some(size) => {
            notice(&format!("{new}: resuming the interrupted operation"));
            copy(&nodes, &layout, &origin, &record, false).map(|()| layout)?
        }
        earlier => {
            if let Earlier::Unfinished { layout, .. } = earlier {
                discard(&nodes, &layout)?;
            }
            let mut wanted = new_volume::creation(&options, new, Some(&original), size);
            (wanted.uses_tls, wanted.sparse) = (view.uses_tls(&view.text), args.sparse);
            (wanted.zeroed, wanted.live_migration) = (args.zeroed, args.live_migration);
            wanted.platform = args.platform.clone();
            if let Some(policy) = catalog::find(&view.layout)?.policy.filter(|_| args.on.is_empty()) {
                (wanted.replicas, wanted.rebuild_after) =
                    (Some(policy.replicas), Some(Delay(policy.rebuild_after)));
                wanted.pool = wanted.pool.or(policy.pool);
                wanted.network = wanted.network.or_else(|| policy.network?.parse().ok());
            }
            create(args, &nodes, &wanted, &origin, &record)?
        }
    };
    outln!("{new}: cloned from {}, /dev/drbd{} on each node", args.origin(), layout.minor);
    Ok(())
}

/// Removes a clone that cannot be continued: only some of its disks may have the point in time of the earlier run.
fn discard(nodes: &Nodes, layout: &Layout) -> Result<()> {
    let name = &layout.name;
    check_unused(nodes, name)?;
    nodes.claim(Some(name), &Parties::of_volume(layout))?;
    notice(&format!("{name}: starting the interrupted operation again"));
    wipe::Removal::decide(nodes, name).execute(nodes)
}

fn create(
    args: &Args,
    nodes: &Nodes,
    wanted: &create::Args,
    origin: &Origin<'_>,
    record: &Restore,
) -> Result<Layout> {
    let plan = create::plan(nodes, wanted, Errors::default())?;
    let filling = || format!("{}: would be a clone of {}", args.new, args.origin());
    dry_run::stop(|| create::describe(wanted, &plan.layout).into_iter().chain([filling()]))?;
    let is_shared = origin.can_share(&plan)?;
    create::claim(nodes, &plan)?;
    record::set_everywhere(nodes, &nodes.names(), record)?;
    let share = || if is_shared { origin.share(&plan.layout).map(|()| true) } else { Ok(false) };
    plan.execute_with(nodes, wanted, Some(&earlier::comment(args)), &share)?;
    if is_shared {
        record::lift_everywhere(&View::of(nodes, &Absent::new(), &plan.layout)?, record)?;
    } else {
        copy(nodes, &plan.layout, origin, record, true)?;
    }
    Ok(plan.layout)
}

fn copy(nodes: &Nodes, layout: &Layout, origin: &Origin<'_>, record: &Restore, is_new: bool) -> Result<()> {
    let reader = origin.open(layout).map_err(|why| Errors::from(why).and(record.refusal()))?;
    let writer = layout
        .replicas()
        .min_by_key(|member| member.host != reader.name)
        .context("the clone has no replica")?;
    let source = Source {
        node: writer.host.clone(),
        bytes: origin.bytes,
        is_size_known: true,
        backup: None,
        allows_damage: false,
    };
    new_volume::fill(nodes, layout, record, &source, Some(reader), is_new).map(drop)
}
