//! Drives LVM by its programs: one report of everything, and the few commands that change something.

use std::time::Duration;

use palisade_os::child;
use serde::Deserialize;

use crate::group::{Snapshot, Tags};
use crate::store::Location;
use crate::{Deadline, Error, Result};

/// Longest time for one command that changes something.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

const FIELDS: &str = "vg_name,lv_name,lv_attr,lv_size,lv_tags,origin,pool_lv,segtype,data_percent,\
                      metadata_percent,lv_kernel_major,lv_kernel_minor,vg_extent_size,vg_free,\
                      lv_snapshot_invalid,lv_merging";

/// Options of lvcreate that give a size; a thin snapshot must not have one.
const SIZE_OPTIONS: [&str; 4] = ["-L", "--size", "-l", "--extents"];

/// A logical volume, as `lvs` reports it. Sizes are bytes.
#[derive(Debug, Clone, Deserialize)]
pub struct Lv {
    /// Volume group.
    #[serde(rename = "vg_name")]
    pub vg: String,
    /// Name; in brackets if LVM hides it.
    #[serde(rename = "lv_name")]
    name: String,
    lv_attr: String,
    lv_size: String,
    lv_tags: String,
    origin: String,
    pool_lv: String,
    segtype: String,
    data_percent: String,
    metadata_percent: String,
    lv_kernel_major: String,
    lv_kernel_minor: String,
    vg_extent_size: String,
    vg_free: String,
    lv_snapshot_invalid: String,
    lv_merging: String,
}

impl Lv {
    /// Name without brackets.
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('[').trim_end_matches(']')
    }

    /// Whether it takes its room from a thin pool.
    pub fn is_thin(&self) -> bool {
        self.segtype == "thin"
    }

    /// The thin pool.
    pub fn pool(&self) -> &str {
        &self.pool_lv
    }

    /// Size in KiB.
    pub fn kib(&self) -> u64 {
        kib(&self.lv_size)
    }

    /// Extent size of the volume group in KiB.
    pub fn extent_kib(&self) -> u64 {
        kib(&self.vg_extent_size)
    }

    /// Free room of the volume group in KiB.
    pub fn vg_free_kib(&self) -> u64 {
        kib(&self.vg_free)
    }

    /// Used part of a pool or a snapshot, in percent.
    pub fn data_percent(&self) -> Option<f64> {
        self.data_percent.parse().ok()
    }

    /// Used part of a pool's metadata, in percent.
    pub fn metadata_percent(&self) -> Option<f64> {
        self.metadata_percent.parse().ok()
    }

    /// Whether it is the device with these numbers.
    pub fn is_device(&self, major: u64, minor: u64) -> bool {
        self.lv_kernel_major == major.to_string() && self.lv_kernel_minor == minor.to_string()
    }

    /// The snapshot, if this program made it. Only the pool knows how full a thin one is.
    pub fn snapshot(&self) -> Option<Snapshot> {
        let tags = Tags::from_tags(self.lv_tags.split(','))?;
        // After a merge or a split a snapshot is a volume like any other.
        if self.origin.is_empty() {
            return None;
        }
        let state = self.lv_attr.as_bytes();
        let invalid = self.lv_snapshot_invalid == "snapshot invalid"
            // Fifth character of lv_attr: I is an invalid snapshot, S an invalid suspended one.
            || matches!(state.get(4), Some(b'I' | b'S'));
        let thin = self.is_thin();
        Some(Snapshot {
            location: Location::Lvm {
                vg: self.vg.clone(),
                name: self.name().to_owned(),
                origin: self.origin.clone(),
                thin,
            },
            tags,
            size_kib: self.kib(),
            fill_percent: if thin { None } else { self.data_percent() },
            invalid,
            merging: self.lv_merging == "merging" || matches!(state.first(), Some(b'S')),
        })
    }
}

fn kib(bytes: &str) -> u64 {
    bytes.parse::<u64>().unwrap_or(0) / 1024
}

#[derive(Deserialize)]
struct Report {
    report: Vec<ReportPart>,
}

#[derive(Deserialize)]
struct ReportPart {
    #[serde(default)]
    lv: Vec<Lv>,
}

/// LVM, with the time of this run.
#[derive(Debug)]
pub struct Lvm {
    programs: palisade_pacemaker::lvm::Lvm,
    deadline: Deadline,
}

impl Lvm {
    /// LVM, if it is installed.
    pub fn find(deadline: Deadline) -> Result<Option<Self>> {
        let programs = palisade_pacemaker::lvm::Lvm::find(deadline)?;
        Ok(programs.map(|programs| Self { programs, deadline }))
    }

    /// Every logical volume of the system.
    pub fn report(&self) -> Result<Vec<Lv>> {
        let args = ["-a", "--reportformat", "json", "--units", "b", "--nosuffix", "-o", FIELDS];
        let output = self.command("lvs", &args)?;
        let report: Report = serde_json::from_str(&output)
            .map_err(|e| Error::refused(format!("Cannot parse the output of lvs: {e}")))?;
        Ok(report.report.into_iter().flat_map(|part| part.lv).collect())
    }

    /// Makes a snapshot. Only a thick one has a size, in KiB.
    pub fn create(
        &self,
        origin: &Lv,
        name: &str,
        size_kib: Option<u64>,
        tags: &[String],
        tail: &[String],
    ) -> Result<()> {
        let args = create_args(origin, name, size_kib, tags, tail);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        self.command("lvcreate", &args).map(drop)
    }

    /// Gives a thick snapshot more room for changes.
    pub fn extend(&self, volume: &str, by_kib: u64) -> Result<()> {
        self.command("lvextend", &["-L", &format!("+{by_kib}k"), volume]).map(drop)
    }

    /// Puts a tag on volumes.
    pub fn add_tag(&self, tag: &str, volumes: &[String]) -> Result<()> {
        self.on(&["--addtag", tag], "lvchange", volumes)
    }

    /// Removes volumes. The caller has made sure that this program made them.
    pub fn remove(&self, volumes: &[String]) -> Result<()> {
        self.on(&["-f", "-y"], "lvremove", volumes)
    }

    /// Activates a volume in spite of the flag of thin snapshots, or deactivates it.
    pub fn activate(&self, volume: &str, active: bool) -> Result<()> {
        let switch = if active { "-ay" } else { "-an" };
        self.command("lvchange", &[switch, "-K", volume]).map(drop)
    }

    /// Merges snapshots into their origins, waiting for the end.
    pub fn merge(&self, volumes: &[String]) -> Result<()> {
        let mut args = vec!["--merge", "-y", "-i", "1"];
        args.extend(volumes.iter().map(String::as_str));
        let output = self.run_for("lvconvert", &args, self.deadline.left())?;
        if output.success() { Ok(()) } else { Err(failed("lvconvert", &args, &output)) }
    }

    fn on(&self, switches: &[&str], program: &'static str, volumes: &[String]) -> Result<()> {
        let mut args = switches.to_vec();
        args.extend(volumes.iter().map(String::as_str));
        self.command(program, &args).map(drop)
    }

    fn command(&self, program: &'static str, args: &[&str]) -> Result<String> {
        let output = self.run(program, args)?;
        if output.success() { Ok(output.stdout) } else { Err(failed(program, args, &output)) }
    }

    fn run(&self, program: &'static str, args: &[&str]) -> Result<child::Output> {
        self.run_for(program, args, self.deadline.step(COMMAND_TIMEOUT))
    }

    fn run_for(&self, program: &'static str, args: &[&str], limit: Duration) -> Result<child::Output> {
        Ok(self.programs.run(program, args, limit)?)
    }
}

/// The error of a program that ended with another code than 0.
pub fn failed(program: &str, args: &[&str], output: &child::Output) -> Error {
    let first = args.iter().filter(|a| !a.starts_with("palisade-") && **a != "--addtag");
    let args: Vec<&str> = first.copied().collect();
    Error::Tool {
        command: format!("{program} {}", args.join(" ")),
        code: output.code,
        reason: output.reason(),
    }
}

/// Whether one of the administrator's options gives a size.
pub fn gives_size(tail: &[String]) -> bool {
    tail.iter().any(|a| is_size_option(a))
}

fn is_size_option(arg: &str) -> bool {
    SIZE_OPTIONS.iter().any(|o| {
        let rest = arg.strip_prefix(o);
        let joined =
            if o.starts_with("--") { rest.is_some_and(|r| r.starts_with('=')) } else { rest.is_some() };
        arg == *o || joined
    })
}

fn create_args(
    origin: &Lv,
    name: &str,
    size_kib: Option<u64>,
    tags: &[String],
    tail: &[String],
) -> Vec<String> {
    let mut args: Vec<String> = ["-s", "-y", "-n", name].map(str::to_owned).into();
    if let (Some(kib), false) = (size_kib, origin.is_thin() || gives_size(tail)) {
        args.extend(["-L".to_owned(), format!("{kib}k")]);
    }
    for tag in tags {
        args.extend(["--addtag".to_owned(), tag.clone()]);
    }
    if origin.is_thin() {
        args.extend(without_sizes(tail));
    } else {
        args.extend(tail.iter().cloned());
    }
    args.push(format!("{}/{}", origin.vg, origin.name()));
    args
}

/// A snapshot of a thin volume that has a size would be a thick one.
fn without_sizes(tail: &[String]) -> Vec<String> {
    let mut kept = Vec::new();
    let mut skip = false;
    for arg in tail {
        if std::mem::take(&mut skip) {
            continue;
        }
        if is_size_option(arg) {
            skip = SIZE_OPTIONS.contains(&arg.as_str());
        } else {
            kept.push(arg.clone());
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Real output of LVM 2.03.16.
    const REPORT: &str = include_str!("../tests/data/lvs-2.03.16.json");

    fn lvs() -> Vec<Lv> {
        serde_json::from_str::<Report>(REPORT).unwrap().report.remove(0).lv
    }

    fn lv(name: &str) -> Lv {
        lvs().into_iter().find(|lv| lv.name() == name).unwrap()
    }

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|w| (*w).to_owned()).collect()
    }

    #[test]
    fn a_real_report_is_understood() {
        let (a, t, pool) = (lv("a"), lv("t"), lv("pool"));
        assert!(a.is_device(253, 0) && !a.is_device(253, 1) && !lv("lvol0_pmspare").is_device(253, 0));
        assert_eq!((a.is_thin(), a.kib(), a.extent_kib(), a.vg_free_kib()), (false, 65_536, 4096, 413_696));
        assert_eq!((t.is_thin(), t.pool(), pool.data_percent()), (true, "pool", Some(0.0)));
        assert_eq!(pool.metadata_percent(), Some(10.94));
    }

    #[test]
    fn only_tagged_snapshots_are_ours() {
        let ours: Vec<Snapshot> = lvs().iter().filter_map(Lv::snapshot).collect();
        assert_eq!(ours.len(), 2, "{ours:?}");
        assert!(matches!(&ours[0].location, Location::Lvm { origin, thin: true, .. } if origin == "t"));
        assert_eq!((ours[0].fill_percent, ours[1].fill_percent), (None, Some(0.0)));
        assert_eq!((ours[1].tags.resource.as_str(), ours[1].tags.volume), ("r0 x", 0));
        assert!(!ours[1].invalid && !ours[1].merging);
    }

    #[test]
    fn weakness_5_3_a_thin_volume_never_gets_a_size() {
        let tail = strings(&["-L", "5G", "--size=1G", "-l50%ORIGIN", "--extents", "5", "-r", "0"]);
        let args = create_args(&lv("t"), "t-before-resync", Some(4096), &[], &tail);
        assert_eq!(args, ["-s", "-y", "-n", "t-before-resync", "-r", "0", "tg/t"]);
    }

    #[test]
    fn a_thick_snapshot_has_our_size_or_the_administrators() {
        let tags = strings(&["palisade-snapshot"]);
        let args = create_args(&lv("a"), "s", Some(119_193), &tags, &strings(&["-c", "64k"]));
        assert_eq!(
            args,
            ["-s", "-y", "-n", "s", "-L", "119193k", "--addtag", "palisade-snapshot", "-c", "64k", "vg/a"]
        );
        let args = create_args(&lv("a"), "s", Some(119_193), &[], &strings(&["-L", "1G"]));
        assert_eq!(args, ["-s", "-y", "-n", "s", "-L", "1G", "vg/a"]);
    }
}
