//! Copies the snapshots of a volume to a new replica: writes each to its [new disk](palisade_node::seed), oldest
//! first, and takes a snapshot there. The disk then gets new metadata, so its first resync covers every block.
//!
//! A snapshot that cannot be copied is only a warning, because the replica matters more. [`super::last_copy`] keeps it from
//! being lost. No progress is stored: a repeated command finds the finished copies, and writes what still differs.

use std::ops::Range;

use anyhow::{Context, Result, bail};
use palisade_control::SCRUB_CHUNK;
use palisade_metadata::scrub::Digest;
use palisade_node::message::Task;
use palisade_node::seed::Step;
use palisade_node::{digest, reader, snapshot as local};
use palisade_os::human;
use palisade_remote::attempt::{Cancelled, Meter};
use palisade_remote::nodes::{Node, Unreachable};
use palisade_remote::view::View;
use palisade_ui::{Errors, notice};
use palisade_volume::storage::snapshots::{Snapshot, Tag};

use super::survey;
use crate::volume::compare;

/// Of each chunk; `None` for one that cannot be read.
type Digests = Vec<Option<Digest>>;

struct Target<'t> {
    view: &'t View,
    node: &'t Node,
    /// What the resync will need in a thin pool.
    reserved: u64,
    /// The size of the snapshot that the disk is known to equal, and its digests.
    known: Option<(u64, Digests)>,
}

/// The tag of a snapshot that is known to be a point in time of this very volume.
pub(super) fn proven_tag(snapshot: &Snapshot) -> Option<&Tag> {
    snapshot.tag.as_ref().filter(|_| !snapshot.is_invalid && !snapshot.is_of_earlier_disk)
}

/// `bytes` is the size of the volume, and `reserved` the space that its current data occupies.
pub fn run(view: &View, node: &Node, bytes: u64, reserved: u64) -> Result<()> {
    let (name, mut reasons) = (view.name(), Errors::default());
    let mut all = survey(&view.replicas().only(|host| host != node.name), name, &mut reasons);
    reasons.warn();
    all.sort_by_key(|(_, one)| (one.time_ms, one.label.clone()));
    let copied: Vec<Snapshot> = node.request(&Step::Open.of(name))?;
    // Those that were deleted while the command was interrupted. If a replica is missing, it may be their last copy.
    if reasons.is_empty() && view.absent_replicas().is_empty() {
        for gone in copied.iter().filter(|copy| !all.iter().any(|(_, one)| one.is_same(copy))) {
            node.request::<()>(&Step::Delete { label: gone.label.clone() }.of(name))?;
        }
    }
    let mut target = Target { view, node, reserved, known: None };
    all.retain(|(_, one)| !copied.iter().any(|copy| copy.is_same(one)));
    for copies in all.chunk_by(|(_, a), (_, b)| a.is_same(b)) {
        let Some((_, Snapshot { label, .. })) = copies.first() else { continue };
        match target.copy(label, copies, bytes) {
            Err(why) if why.is::<Unreachable>() || why.is::<Cancelled>() => return Err(why),
            Err(why) => notice(&format!("warning: snapshot '{label}' of '{name}' is not copied: {why:#}")),
            Ok(()) => {}
        }
    }
    Ok(())
}

impl<'t> Target<'t> {
    fn copy(&mut self, label: &str, copies: &[(String, Snapshot)], volume_bytes: u64) -> Result<()> {
        let (name, node) = (self.view.name(), self.node);
        let tag = copies.iter().find_map(|(_, one)| proven_tag(one));
        let tag = tag.context("it has no tag, is invalid, or is of an earlier disk")?;
        if tag.bytes > volume_bytes {
            bail!("the volume has shrunk since");
        }
        let check = |bytes| node.request::<()>(&Step::Check { label: label.to_owned(), bytes }.of(name));
        check(self.reserved)?;
        let (source, wanted) = self.source(label, copies, tag.bytes)?;
        let read = || digests(node, tag.bytes, |bytes| Step::Digest(bytes).of(name));
        let known = self.known.take().filter(|(bytes, _)| *bytes == tag.bytes);
        let differing = |found: Digests| -> Vec<Range<u64>> {
            let chunks = digest::split(0..tag.bytes, SCRUB_CHUNK).enumerate();
            chunks
                .filter(|(index, _)| found.get(*index) != wanted.get(*index))
                .map(|(_, chunk)| chunk)
                .collect()
        };
        let mut chunks = differing(known.map_or_else(read, |(_, found)| Ok(found))?);
        let bytes = chunks.len() as u64 * SCRUB_CHUNK;
        check(self.reserved + bytes)?;
        notice(&format!(
            "{}: copying snapshot '{label}' from {} ({})",
            node.name,
            source.name,
            human::size(bytes)
        ));
        if !chunks.is_empty() {
            self.write(source, label, chunks)?;
            chunks = differing(read()?);
        }
        if let Some(Range { start, .. }) = chunks.first() {
            bail!(
                "{}: the copy differs from that on {} at byte {start}; check both disks",
                node.name,
                source.name
            );
        }
        self.known = Some((tag.bytes, wanted));
        node.request(&Step::Snapshot { label: label.to_owned(), tag: tag.clone() }.of(name))
    }

    /// A node whose copy most readable ones equal. Copying a damaged one would give the damage a majority.
    fn source(&self, label: &str, copies: &[(String, Snapshot)], bytes: u64) -> Result<(&'t Node, Digests)> {
        let name = self.view.name();
        let task =
            |bytes| local::Task::Digest { name: name.to_owned(), label: label.to_owned(), bytes }.into();
        let mut readable = Vec::new();
        for (host, _) in copies.iter().filter(|(_, one)| proven_tag(one).is_some()) {
            let node = self.view.nodes.get(host)?;
            match digests(node, bytes, task) {
                Err(why) if why.is::<Unreachable>() || why.is::<Cancelled>() => return Err(why),
                Err(why) => Errors::from(why).warn(),
                Ok(found) => readable.extend((!found.contains(&None)).then_some((node, found))),
            }
        }
        let votes = |own: &Digests| readable.iter().filter(|(_, other)| other == own).count();
        let found = readable.iter().find(|(_, own)| votes(own) * 2 > readable.len());
        found.cloned().context("its copies differ or cannot be read; mount and check them")
    }

    fn write(&self, source: &Node, label: &str, chunks: Vec<Range<u64>>) -> Result<()> {
        let name = self.view.name();
        let mut meter = Meter::start(format!("{name}: copying '{label}'"), chunks.len() as u64 * SCRUB_CHUNK);
        source.request::<()>(
            &reader::Task::OpenSnapshot { name: name.to_owned(), label: label.to_owned() }.into(),
        )?;
        let written = chunks.into_iter().zip(0..).try_for_each(|(chunk, done)| {
            meter.set(done * SCRUB_CHUNK)?;
            self.node.request::<()>(&Step::Write(source.request(&reader::Task::Read(chunk).into())?).of(name))
        });
        written.and(source.request(&reader::Task::Close.into()))
    }
}

fn digests(node: &Node, bytes: u64, task: impl Fn(Range<u64>) -> Task) -> Result<Digests> {
    let (mut all, mut meter) = (Digests::new(), Meter::start(format!("{}: comparing", node.name), bytes));
    for batch in digest::split(0..bytes, compare::BATCH_BYTES) {
        meter.set(batch.start)?;
        all.extend(node.request::<Digests>(&task(batch))?);
    }
    Ok(all)
}
