//! Divides the volumes of a resource into parts that do not depend on each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_os::child;
use palisade_volume::guard::merge::Sectors;
use serde::{Deserialize, Serialize};

use super::blocks::{self, Extent, Files};
use super::lvm::{self, Group};
use crate::filesystem::{BLKID_NOTHING, BLKID_TIMEOUT};
use crate::tool;

/// Exit status of `blkid` if it finds several signatures.
const BLKID_AMBIGUOUS: i32 = 8;

/// The types of MBR partitions that only contain others.
const EXTENDED: [&str; 3] = ["0x5", "0xf", "0x85"];

/// A logical volume, a partition or a whole volume; or several of them that only make sense together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// What identifies its members on both sides, also after a rename.
    pub ids: BTreeSet<String>,
    pub names: Vec<String>,
    /// In logical order.
    pub extents: Vec<Extent>,
}

#[derive(Clone, Debug)]
pub struct Volume {
    pub number: u16,
    pub extent: Extent,
    /// The unit of its partition table.
    pub sector_bytes: u64,
}

/// The parts of these volumes. What lies between them is metadata or unallocated.
pub fn parts(disks: &Files, volumes: &[Volume]) -> Result<Vec<Part>> {
    let mut scan = Scan { disks, found: Vec::new(), physical: BTreeMap::new(), groups: BTreeMap::new() };
    for volume in volumes {
        let prefix = if volumes.len() > 1 { format!("volume{}-", volume.number) } else { String::new() };
        scan.volume(volume, &prefix).with_context(|| format!("volume {}", volume.number))?;
    }
    scan.logical_volumes()?;
    let parts = join(scan.found);
    let extents = || parts.iter().flat_map(|part| &part.extents);
    let occupied: Sectors = extents().cloned().collect();
    ensure!(
        blocks::bytes(extents()) == blocks::bytes(occupied.iter()),
        "partitions or logical volumes overlap"
    );
    Ok(parts)
}

/// A part, and keys that it shares with those that it cannot be separated from.
type Linked = (Part, BTreeSet<String>);

fn join(found: Vec<Linked>) -> Vec<Part> {
    let mut joined: Vec<Linked> = Vec::new();
    for linked in found {
        let related: Vec<Linked> = joined.extract_if(.., |(_, keys)| !keys.is_disjoint(&linked.1)).collect();
        let mut all = Linked::default();
        for (part, keys) in related.into_iter().chain([linked]) {
            all.0.ids.extend(part.ids);
            all.0.names.extend(part.names);
            all.0.extents.extend(part.extents);
            all.1.extend(keys);
        }
        joined.push(all);
    }
    // LVM's spare for pool metadata has no name that a user knows, and counts as metadata.
    joined.into_iter().map(|(part, _)| part).filter(|part| !part.names.is_empty()).collect()
}

struct Scan<'d> {
    disks: &'d Files,
    found: Vec<Linked>,
    /// LVM's physical volumes by ID, with their names.
    physical: BTreeMap<String, (String, Extent)>,
    groups: BTreeMap<String, Group>,
}

/// The output of `blkid`.
type Signature = BTreeMap<String, String>;

fn is_physical_volume(signature: &Signature) -> bool {
    signature.get("TYPE").is_some_and(|kind| kind == "LVM2_member")
}

impl Scan<'_> {
    fn volume(&mut self, volume: &Volume, prefix: &str) -> Result<()> {
        let signature = self.probe(&volume.extent)?;
        // A table beside another signature may be a leftover, or a boot sector that only looks like one.
        if !signature.contains_key("PTTYPE") || signature.contains_key("TYPE") {
            return self.container(format!("volume{}", volume.number), volume.extent.clone());
        }
        let (disk, unit) =
            (self.disks.get(volume.number)?.0.to_string_lossy(), volume.sector_bytes.to_string());
        let table = tool::run("partx", &["-gr", "-o", "NR,START,SECTORS,TYPE", "-S", &unit, "-", &disk])?;
        for line in
            table.lines().filter(|line| !EXTENDED.iter().any(|kind| line.ends_with(&format!(" {kind}"))))
        {
            let numbers: Vec<u64> = line.split(' ').take(3).map_while(|word| word.parse().ok()).collect();
            let &[number, start, length] = &numbers[..] else {
                return Err(anyhow!("cannot parse the output of partx: {line}"));
            };
            let extent = inside(&volume.extent, start..start.saturating_add(length));
            let name = format!("{prefix}part{number}");
            self.container(
                name.clone(),
                extent.with_context(|| format!("{name} does not fit into the volume"))?,
            )?;
        }
        Ok(())
    }

    /// A partition or a volume without partitions.
    fn container(&mut self, name: String, extent: Extent) -> Result<()> {
        let signature = self.probe(&extent)?;
        if !is_physical_volume(&signature) || signature.contains_key("PTTYPE") {
            // Not the number: logical partitions of an MBR are renumbered when one is removed.
            return self.add(extent.start.to_string(), Some(name), vec![extent], BTreeSet::new());
        }
        let physical = self.physical_volume(&extent).with_context(|| format!("cannot read LVM on {name}"))?;
        if let Some((twin, _)) = self.physical.insert(physical.id, (name.clone(), extent)) {
            return Err(anyhow!("{twin} and {name} are the same LVM physical volume"));
        }
        if let Some(group) = physical.group
            && self.groups.get(&group.id).is_none_or(|known| known.seqno < group.seqno)
        {
            self.groups.insert(group.id.clone(), group);
        }
        Ok(())
    }

    fn logical_volumes(&mut self) -> Result<()> {
        let groups = std::mem::take(&mut self.groups);
        // The rest of a group may have a split brain of its own, so a group that is not all here stays whole.
        let is_complete = |group: &&Group| group.members.iter().all(|id| self.physical.contains_key(id));
        for group in Vec::from_iter(groups.values().filter(is_complete)) {
            for volume in &group.volumes {
                let name = format!("{}/{}", group.name, volume.name);
                let extents = volume
                    .extents
                    .iter()
                    .map(|(id, sectors)| inside(&self.physical.get(id)?.1, sectors.clone()));
                let extents =
                    extents.collect::<Option<_>>().with_context(|| format!("{name} does not fit"))?;
                let is_volume = |name: &&String| group.volumes.iter().any(|other| other.name == **name);
                let keys = volume.uses.iter().filter(is_volume).chain([&volume.name]);
                let keys = keys.map(|name| format!("{}/{name}", group.id)).collect();
                self.add(volume.id.clone(), volume.is_visible.then_some(name), extents, keys)?;
            }
            self.physical.retain(|id, _| !group.members.contains(id));
        }
        for (name, extent) in std::mem::take(&mut self.physical).into_values() {
            self.add(
                name.clone(),
                Some(name),
                vec![extent],
                BTreeSet::from(["incomplete group".to_owned()]),
            )?;
        }
        Ok(())
    }

    fn add(
        &mut self,
        id: String,
        name: Option<String>,
        extents: Vec<Extent>,
        mut keys: BTreeSet<String>,
    ) -> Result<()> {
        if let Some(first) = extents.first() {
            keys.extend(self.companions(first)?);
        }
        self.found.push((Part { ids: [id].into(), names: Vec::from_iter(name), extents }, keys));
        Ok(())
    }

    /// Keys for contents that span several devices: btrfs, ZFS, an array, a guest's LVM, a file system with an external log.
    fn companions(&self, first: &Extent) -> Result<Vec<String>> {
        let signature = self.probe(first)?;
        if is_physical_volume(&signature) {
            let group = self.physical_volume(first).ok().and_then(|physical| physical.group);
            return Ok(vec![format!("inner group {}", group.map_or_default(|group| group.id))]);
        }
        // An equal UUID alone means nothing: guests are cloned.
        let member = signature.get("UUID").filter(|_| signature.contains_key("UUID_SUB"));
        Ok([member, signature.get("EXT_JOURNAL"), signature.get("LOGUUID")]
            .into_iter()
            .flatten()
            .cloned()
            .collect())
    }

    fn physical_volume(&self, extent: &Extent) -> Result<lvm::PhysicalVolume> {
        let (volume, start) = blocks::locate(extent.start);
        lvm::read(|bytes| {
            ensure!(bytes.end <= blocks::bytes([extent]), "the metadata lies outside the physical volume");
            self.disks.read_at(volume, start + bytes.start, (bytes.end - bytes.start) as usize)
        })
    }

    /// Empty if there is no signature, or more than one.
    fn probe(&self, extent: &Extent) -> Result<Signature> {
        let (volume, offset) = blocks::locate(extent.start);
        let (offset, size) = (offset.to_string(), blocks::bytes([extent]).to_string());
        let disk = self.disks.get(volume)?.0.to_string_lossy();
        let args = ["-p", "-o", "export", "-O", &offset, "-S", &size, "--", &disk];
        let output = child::Command::new("blkid", args).run(BLKID_TIMEOUT)?;
        if [BLKID_NOTHING, BLKID_AMBIGUOUS].contains(&output.code) {
            return Ok(Signature::new());
        }
        let output = output.checked("blkid")?;
        Ok(output
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(key, value)| (key.into(), value.into()))
            .collect())
    }
}

/// Sectors that are counted from the start of `outer`, if they fit and are not empty.
fn inside(outer: &Extent, sectors: Range<u64>) -> Option<Extent> {
    (!sectors.is_empty() && sectors.end <= outer.end - outer.start)
        .then(|| outer.start + sectors.start..outer.start + sectors.end)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;
    use std::path::PathBuf;

    use super::*;

    const SECTORS: u64 = 65536;

    /// A disk with an MBR. Its partitions are given as start and length.
    fn disk(dir: &tempfile::TempDir, partitions: &[(u32, u32)]) -> PathBuf {
        let path = dir.path().join("disk");
        let file = File::create(&path).unwrap();
        file.set_len(SECTORS * 512).unwrap();
        for (at, (start, length)) in (446..).step_by(16).zip(partitions) {
            file.write_all_at(&[0, 0x83, *start, *length].map(u32::to_le_bytes).concat(), at).unwrap();
        }
        file.write_all_at(&[0x55, 0xaa], 510).unwrap();
        path
    }

    fn found(path: PathBuf, sector_bytes: u64) -> Result<Vec<(String, Vec<Extent>)>> {
        let disks = Files::open([(0, path)], File::options().read(true))?;
        let parts = parts(&disks, &[Volume { number: 0, extent: 0..SECTORS, sector_bytes }])?;
        Ok(parts.into_iter().map(|part| (part.names.join(" "), part.extents)).collect())
    }

    fn part(name: &str, extents: &[(u64, u64)]) -> (String, Vec<Extent>) {
        (name.to_owned(), extents.iter().map(|(start, end)| *start..*end).collect())
    }

    #[test]
    fn partitions_are_parts() {
        let dir = tempfile::tempdir().unwrap();
        let path = disk(&dir, &[(63, 1000), (2048, 100)]);
        assert_eq!(
            found(path.clone(), 512).unwrap(),
            [part("part1", &[(63, 1063)]), part("part2", &[(2048, 2148)])]
        );
        assert_eq!(found(path, 4096).unwrap()[1], part("part2", &[(16384, 17184)]));
    }

    #[test]
    fn a_table_that_cannot_be_right_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = |partitions| format!("{:#}", found(disk(&dir, partitions), 512).unwrap_err());
        assert_eq!(refusal(&[(63, 3000), (2048, 100)]), "partitions or logical volumes overlap");
        assert_eq!(refusal(&[(63, 70_000)]), "volume 0: part1 does not fit into the volume");
    }

    #[test]
    fn a_file_system_is_not_divided_by_a_leftover_table() {
        let dir = tempfile::tempdir().unwrap();
        let path = disk(&dir, &[(2048, 1000), (4096, 1000)]);
        let table = std::fs::read(&path).unwrap()[..512].to_vec();
        tool::run("mkfs.ext4", &["-qF", path.to_str().unwrap()]).unwrap();
        File::options().write(true).open(&path).unwrap().write_all_at(&table, 0).unwrap();
        assert_eq!(found(path, 512).unwrap(), [part("volume0", &[(0, SECTORS)])]);
    }

    /// The superblocks are made by hand, and have only what blkid looks at.
    #[test]
    fn the_members_of_a_btrfs_file_system_are_one_part() {
        let dir = tempfile::tempdir().unwrap();
        let path = disk(&dir, &[(2048, 16384), (20480, 16384), (40960, 16384)]);
        let file = File::options().write(true).open(&path).unwrap();
        for (member, (start, file_system)) in (1..).zip([(2048, 7), (20480, 8), (40960, 7)]) {
            let mut superblock = [0; 4096];
            superblock[0x20..0x30].fill(file_system);
            superblock[0x40..0x48].copy_from_slice(b"_BHRfS_M");
            superblock[0x90..0x94].copy_from_slice(&4096_u32.to_le_bytes());
            superblock[0x10b..0x11b].fill(member);
            let checksum = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(&superblock[0x20..]);
            superblock[..4].copy_from_slice(&checksum.to_le_bytes());
            file.write_all_at(&superblock, start * 512 + 0x10000).unwrap();
        }
        let expected =
            [part("part2", &[(20480, 36864)]), part("part1 part3", &[(2048, 18432), (40960, 57344)])];
        assert_eq!(found(path, 512).unwrap(), expected);
    }

    #[test]
    fn a_file_system_and_its_external_journal_are_one_part() {
        const JOURNAL: &str = "0b6e2a52-5d3c-4e0f-9a57-3f1c8e7d2b41";
        let dir = tempfile::tempdir().unwrap();
        let path = disk(&dir, &[(2048, 16384), (20480, 16384), (40960, 16384)]);
        let file = File::options().write(true).open(&path).unwrap();
        let image = dir.path().join("image").display().to_string();
        let format = |start: u64, options: &[&str], change: &str| {
            tool::run("mke2fs", &[&["-qF"], options, &[&image, "8M"]].concat()).unwrap();
            tool::run("debugfs", &["-w", "-R", change, &image]).ok();
            file.write_all_at(&std::fs::read(&image).unwrap(), start * 512).unwrap();
        };
        format(2048, &["-j"], &format!("ssv journal_uuid {JOURNAL}"));
        format(20480, &["-j"], "quit");
        format(40960, &["-O", "journal_dev", "-U", JOURNAL], "quit");
        let expected =
            [part("part2", &[(20480, 36864)]), part("part1 part3", &[(2048, 18432), (40960, 57344)])];
        assert_eq!(found(path, 512).unwrap(), expected);
    }
}
