//! Logical volumes and their snapshots, through LVM's programs. Every command of [`Lvm`] carries a setting that keeps it
//! from reading DRBD devices (`devices`).

mod devices;
mod report;

use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::Deadline;
use palisade_os::child::{self, NO_TIMEOUT};

use crate::tool::{self, COMMAND_TIMEOUT};
use crate::{Result, Space, StorageError};
pub use report::LogicalVolume;

/// Exit code of lvmconfig for a setting that is not there.
const CONFIG_NOT_FOUND: i32 = 5;

/// Runs LVM's programs. An argument called `volume` has the form `GROUP/NAME`.
#[derive(Debug)]
pub struct Lvm {
    config: String,
    deadline: Deadline,
}

/// A snapshot to be created.
#[derive(Debug, Default)]
pub struct NewSnapshot {
    /// As `GROUP/NAME`.
    pub origin: String,
    /// Its name in the same group.
    pub name: String,
    /// The copy-on-write space. With it, the snapshot is thick even if its origin is thin.
    pub size_kib: Option<u64>,
    /// It has these from the start.
    pub tags: Vec<String>,
    /// Further options of `lvcreate`.
    pub options: Vec<String>,
}

impl NewSnapshot {
    /// The arguments of `lvcreate`.
    pub fn args(&self) -> Vec<String> {
        let mut args: Vec<String> = ["-s", "-y", "-n", &self.name].map(str::to_owned).into();
        args.extend(self.size_kib.into_iter().flat_map(|kib| ["-L".to_owned(), format!("{kib}k")]));
        args.extend(self.tags.iter().flat_map(|tag| ["--addtag".to_owned(), tag.clone()]));
        args.extend(self.options.iter().chain([&self.origin]).cloned());
        args
    }
}

impl Lvm {
    /// LVM, if it is installed. No command runs past `deadline`. DRBD devices that appear later may not be filtered out, so
    /// do not keep the value for long.
    pub fn find(deadline: Deadline) -> Result<Option<Self>> {
        if palisade_os::program::find("lvs").is_err() {
            return Ok(None);
        }
        let mut lvm = Self { config: String::new(), deadline };
        let own = match lvm.run("lvmconfig", &["devices/filter"]) {
            Err(StorageError::Tool { code: CONFIG_NOT_FOUND, .. }) => String::new(),
            own => own.map_err(|error| StorageError::Settings(Box::new(error)))?,
        };
        let listed = lvm.devices_file()?.and_then(|file| devices::listed(&file));
        let behind = devices::behind_drbd(Path::new("/dev"), Path::new("/sys"));
        lvm.config = devices::setting(&own, &behind, listed.as_deref());
        Ok(Some(lvm))
    }

    /// The devices file, if LVM uses one. Older releases have none.
    fn devices_file(&self) -> Result<Option<PathBuf>> {
        let value = |name: &str| match self.run("lvmconfig", &["--typeconfig", "full", name]) {
            Ok(line) => Ok(line.trim().split_once('=').map(|(_, value)| value.trim_matches('"').to_owned())),
            Err(StorageError::Tool { .. }) => Ok(None),
            Err(error) => Err(error),
        };
        if value("devices/use_devicesfile")?.as_deref() != Some("1") {
            return Ok(None);
        }
        let name = value("devices/devicesfile")?.filter(|name| !name.is_empty());
        Ok(Some(Path::new("/etc/lvm/devices").join(name.as_deref().unwrap_or("system.devices"))))
    }

    /// The names of all volume groups.
    pub fn groups(&self) -> Result<Vec<String>> {
        Ok(self.rows("vgs", ["vg_name"], &[])?.into_iter().flatten().collect())
    }

    /// The group and name of each thin pool.
    pub fn thin_pools(&self) -> Result<Vec<[String; 2]>> {
        self.rows("lvs", ["vg_name", "lv_name"], &["-S", "segtype=thin-pool"])
    }

    /// Every logical volume, hidden ones included.
    pub fn volumes(&self) -> Result<Vec<LogicalVolume>> {
        LogicalVolume::parse_all(&self.report("lvs", &report::VOLUME_FIELDS, &["-a"])?)
    }

    /// The space of a volume group, or of a thin pool in it.
    pub fn space(&self, group: &str, thin_pool: Option<&str>) -> Result<Space> {
        let pool = thin_pool.map_or_else(|| group.to_owned(), |thin| format!("{group}/{thin}"));
        let number = |text: &str| text.parse::<f64>().ok();
        let space = if thin_pool.is_some() {
            let rows =
                self.rows("lvs", ["lv_size", "data_percent", "metadata_percent", "lv_attr"], &[&pool])?;
            rows.first().and_then(|[total, used, metadata, attributes]| {
                let total = number(total)?;
                let free = total * (100.0 - number(used)?) / 100.0;
                let metadata_percent = number(metadata).map(|percent| percent as u8);
                let skips_zeroing = attributes.as_bytes().get(7) != Some(&b'z');
                Some(Space { free: free as u64, total: total as u64, metadata_percent, skips_zeroing })
            })
        } else {
            self.rows("vgs", ["vg_free", "vg_size"], &[&pool])?.first().and_then(|[free, total]| {
                Some(Space { free: number(free)? as u64, total: number(total)? as u64, ..Space::default() })
            })
        };
        space.ok_or(StorageError::PoolNotFound(pool))
    }

    /// The group, name and thin pool of the volume at a path, even if it is inactive.
    pub fn volume_at(&self, path: &Path) -> Result<Option<(String, String, Option<String>)>> {
        let fields = ["vg_name", "lv_name", "pool_lv", "lv_path", "lv_dm_path"];
        let mut rows = self.rows("lvs", fields, &[&path.to_string_lossy()])?.into_iter();
        // lvs takes /dev/md0 for the volume group md0, and lists all that is in it.
        let real = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let row = rows.find(|row| row[3..].iter().any(|own| real(Path::new(own)) == real(path)));
        Ok(row.map(|[group, name, pool, ..]| (group, name, Some(pool).filter(|pool| !pool.is_empty()))))
    }

    /// The size of a volume; `None` if its group has none of that name.
    pub fn bytes(&self, group: &str, name: &str) -> Result<Option<u64>> {
        // Asking for a name that does not exist would be an error.
        let rows = self.rows("lvs", ["lv_name", "lv_size"], &[group])?;
        Ok(rows.iter().find(|[found, _]| found == name).and_then(|[_, size]| size.parse().ok()))
    }

    /// Whether a volume has a tag.
    pub fn has_tag(&self, volume: &str, tag: &str) -> Result<bool> {
        let rows = self.rows("lvs", ["lv_tags"], &[volume])?;
        Ok(rows.iter().any(|[tags]| tags.split(',').any(|found| found == tag)))
    }

    /// The name of each volume of a group, with its creation time as `report/time_format` prints it.
    pub fn creation_times(&self, group: &str) -> Result<Vec<[String; 2]>> {
        self.rows("lvs", ["lv_name", "lv_time"], &[group])
    }

    /// The thick snapshots of a volume. They keep it from growing while it is active, and are removed with it.
    pub fn thick_snapshots(&self, group: &str, name: &str) -> Result<Vec<LogicalVolume>> {
        let mut volumes = self.volumes()?;
        volumes.retain(|one| one.group == group && one.origin == name && !one.is_thin);
        Ok(volumes)
    }

    /// Creates a volume that has the tag from the start. Old signatures on a thick one are wiped.
    pub fn create_volume(
        &self,
        group: &str,
        thin_pool: Option<&str>,
        name: &str,
        bytes: u64,
        tag: Option<&str>,
    ) -> Result<()> {
        let size = format!("{bytes}b");
        let mut args = match thin_pool {
            Some(pool) => vec!["-y", "-n", name, "-V", &size, "--thinpool", pool, group],
            None => vec!["-y", "-W", "y", "-Z", "y", "-n", name, "-L", &size, group],
        };
        args.extend(tag.into_iter().flat_map(|tag| ["--addtag", tag]));
        self.run("lvcreate", &args).map(drop)
    }

    /// Creates a snapshot.
    pub fn create_snapshot(&self, snapshot: &NewSnapshot) -> Result<()> {
        self.run("lvcreate", &followed_by(&[], &snapshot.args())).map(drop)
    }

    /// Grows a volume to this size.
    pub fn extend_to(&self, volume: &str, bytes: u64) -> Result<()> {
        self.run("lvextend", &["-L", &format!("{bytes}b"), volume]).map(drop)
    }

    /// Grows a volume, or the copy-on-write space of a thick snapshot, by this amount.
    pub fn extend_by(&self, volume: &str, kib: u64) -> Result<()> {
        self.run("lvextend", &["-L", &format!("+{kib}k"), volume]).map(drop)
    }

    /// Adds a tag to volumes.
    pub fn add_tag(&self, tag: &str, volumes: &[String]) -> Result<()> {
        self.run("lvchange", &followed_by(&["--addtag", tag], volumes)).map(drop)
    }

    /// Removes a volume with its thick snapshots, without asking.
    pub fn remove(&self, volume: &str) -> Result<()> {
        self.run("lvremove", &["-f", "-y", volume]).map(drop)
    }

    /// Renames a volume. Fails if the group has one of the new name.
    pub fn rename(&self, group: &str, name: &str, new: &str) -> Result<()> {
        self.run("lvrename", &[group, name, new]).map(drop)
    }

    /// Activates a volume in spite of the skip flag of thin snapshots, or deactivates it.
    pub fn activate(&self, volume: &str, active: bool) -> Result<()> {
        self.run("lvchange", &[if active { "-ay" } else { "-an" }, "-K", volume]).map(drop)
    }

    /// Merges snapshots into their origins, and waits for that until the deadline.
    pub fn merge(&self, volumes: &[String]) -> Result<()> {
        let args = followed_by(&["--merge", "-y", "-i", "1"], volumes);
        self.run_for("lvconvert", &args, self.deadline.left()).map(drop)
    }

    fn rows<const N: usize>(
        &self,
        program: &'static str,
        fields: [&'static str; N],
        selection: &[&str],
    ) -> Result<Vec<[String; N]>> {
        report::rows(program, &self.report(program, &fields, selection)?, fields)
    }

    fn report(&self, program: &str, fields: &[&str], selection: &[&str]) -> Result<String> {
        self.run(program, &[&report::FORMAT[..], &[&fields.join(",")], selection].concat())
    }

    fn run(&self, program: &str, args: &[&str]) -> Result<String> {
        self.run_for(program, args, self.deadline.step(COMMAND_TIMEOUT))
    }

    fn run_for(&self, program: &str, args: &[&str], timeout: Duration) -> Result<String> {
        let config: &[&str] = if self.config.is_empty() { &[] } else { &["--config", &self.config] };
        tool::checked(program, args, tool::run(program, &[args, config].concat(), timeout)?)
    }
}

fn followed_by<'a>(options: &[&'a str], rest: &'a [String]) -> Vec<&'a str> {
    options.iter().copied().chain(rest.iter().map(String::as_str)).collect()
}

/// The size of a physical volume; `None` if LVM does not report it. No device is filtered out, because the backing disk of
/// a stacked resource is a DRBD device.
pub fn physical_volume_bytes(path: &str) -> Option<u64> {
    let args = [&report::FORMAT[..], &["pv_size", path]].concat();
    let output = child::Command::new("pvs", args).in_foreground().run(NO_TIMEOUT).ok()?;
    let rows = report::rows("pvs", &output.checked("pvs").ok()?, ["pv_size"]).ok()?;
    let [[bytes]] = &rows[..] else { return None };
    bytes.parse().ok()
}
