//! Commands about the state of the data: `apply-al`, `dstate`, `outdate`, `invalidate`, `wipe-md` and the
//! device UUID.

use palisade_metadata::al::Outcome;
use palisade_metadata::image::{self, ImageError};
use palisade_metadata::{ApplyError, DeviceFlags, PeerFlags, Superblock, Version, gi as show};
use palisade_roster::NodeId;
use palisade_ui::{Failure, errln, print};

use super::job::bitmap_bytes_of;
use super::{EXIT_ARGUMENT, EXIT_FAILED, Job, NO_METADATA, gi};

const EXIT_INCONSISTENT: i32 = 5;
const EXIT_NO_LOG: i32 = 1;
const EXIT_NO_UPDATE: i32 = 2;
const ONLY_HOLDER: &str = "This is the only replica that has every write.";

pub fn apply_al(job: &mut Job) -> Result<i32, Failure> {
    const KIB: u64 = 1024;
    let (superblock, layout) = job.superblock(NO_METADATA)?;
    let primary = superblock.flags.contains(DeviceFlags::PRIMARY_IND);
    let replay = image::read_log(&job.device.file, &superblock, &layout).map_err(|e| job.io_failure(&e))?;
    if replay.invalid_blocks > 0 && replay.outcome != Outcome::NoUsableLog {
        errln!("{} corrupt AL transactions found", replay.invalid_blocks);
    }
    let shown = job.progress(bitmap_bytes_of(&superblock));
    let applied = image::apply_al(&job.device.file, job.kind, None);
    drop(shown);
    let (applied, md) = applied.map_err(|e| match e {
        ImageError::Apply(error) => {
            let (code, line) = unusable(error);
            errln!("{line}");
            Failure::new(code, error.to_string())
        }
        _ => job.io_failure(&e),
    })?;
    job.remember(md.superblock.device_uuid);
    if let Some(error) = applied.ignored {
        errln!("{}\nError ignored, no need to apply the AL", unusable(error).1);
    }
    if !primary || replay.update_blocks == 0 {
        return Ok(0);
    }
    for extent in &applied.skipped_extents {
        errln!("extent {extent} beyond end of bitmap!");
    }
    if replay.hot_extents.is_empty() {
        errln!("Nothing to do.");
    } else {
        let size = show::pretty_kib(applied.marked_bytes / KIB);
        errln!("Marked additional {size} as out-of-sync based on AL.");
    }
    Ok(0)
}

/// Exit status and the reference's line about a log that cannot be used.
fn unusable(error: ApplyError) -> (i32, &'static str) {
    match error {
        ApplyError::NoUsableLog => (EXIT_NO_LOG, "No usable activity log found. Do you need to create-md?"),
        ApplyError::NoUpdate => (EXIT_NO_UPDATE, "No valid AL update transaction found."),
    }
}

pub fn wipe_md(job: &mut Job) -> Result<i32, Failure> {
    if job.probe()?.is_none() {
        errln!("There appears to be no drbd meta data to wipe out?");
        return Ok(0);
    }
    if !job.question.ask(&[], "Do you really want to wipe out the DRBD meta data?") {
        print("Operation cancelled.\n");
        return Ok(EXIT_FAILED);
    }
    print("Wiping meta data...\n");
    image::wipe_md(&job.device.file, job.kind).map_err(|e| job.io_failure(&e))?;
    if !job.device.file.dry_run {
        job.note.remove();
    }
    print("DRBD meta data block successfully wiped out.\n");
    Ok(0)
}

pub fn outdate(job: &mut Job) -> Result<i32, Failure> {
    let (mut superblock, layout) = job.superblock("")?;
    if !superblock.flags.contains(DeviceFlags::CONSISTENT) {
        return Err(Failure::new(EXIT_INCONSISTENT, "Device is inconsistent."));
    }
    if is_only_holder(&superblock) {
        return Err(Failure::new(EXIT_FAILED, ONLY_HOLDER));
    }
    superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
    superblock.vote.iter_mut().for_each(|ledger| ledger.resigned = true);
    job.store(&layout, &superblock)?;
    Ok(0)
}

pub fn invalidate(job: &mut Job) -> Result<i32, Failure> {
    let (mut superblock, layout) = job.superblock("")?;
    if is_only_holder(&superblock)
        && !job.question.ask(&[ONLY_HOLDER], "Do you really want to invalidate it?")
    {
        print("Operation cancelled.\n");
        return Ok(EXIT_FAILED);
    }
    superblock.flags.remove(DeviceFlags::CONSISTENT);
    superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
    match superblock.version {
        Version::V08 => {
            superblock.flags.insert(DeviceFlags::FULL_SYNC);
        }
        Version::V09 => {
            for peer in &mut superblock.peers {
                peer.flags.insert(PeerFlags::FULL_SYNC);
            }
        }
    }
    // The record stays, or a stale peer could take over. The generation goes: an absent holder may share it, and would be
    // overwritten by whatever data fills this disk.
    if superblock.vote.is_some() {
        superblock.forget_generations();
    }
    job.store(&layout, &superblock)?;
    Ok(0)
}

fn is_only_holder(superblock: &Superblock) -> bool {
    let own = u8::try_from(superblock.node_id).ok().and_then(NodeId::new);
    let roster = superblock.vote.and_then(|ledger| ledger.voter().roster());
    superblock.flags.contains(DeviceFlags::CONSISTENT)
        && roster.zip(own).is_some_and(|(roster, own)| roster.holders == own.mask())
}

pub fn dstate(job: &mut Job) -> Result<i32, Failure> {
    let (superblock, _) = job.superblock(NO_METADATA)?;
    print(&format!("{}\n", show::dstate(&superblock)));
    Ok(0)
}

pub fn read_dev_uuid(job: &mut Job) -> Result<i32, Failure> {
    let (superblock, _) = job.superblock("")?;
    print(&format!("{:016X}\n", superblock.device_uuid));
    Ok(0)
}

pub fn write_dev_uuid(job: &mut Job) -> Result<i32, Failure> {
    let text = job.argument(0).ok_or_else(|| Failure::new(EXIT_ARGUMENT, "Required Argument missing"))?;
    let uuid = gi::uuid(text)
        .ok_or_else(|| Failure::new(EXIT_ARGUMENT, format!("'{text}' is not a hexadecimal number.")))?;
    let (mut superblock, layout) = job.superblock("")?;
    superblock.device_uuid = uuid;
    job.store(&layout, &superblock)?;
    Ok(0)
}
