//! Disks that are logical volumes.

use std::path::Path;
use std::time::Duration;

use palisade_os::{Deadline, child::Output};
use palisade_pacemaker::lvm::Lvm;
use serde_json::Value;

use super::{Disk, Pool, Space};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Part of a volume that a thick snapshot may see changed before it is lost, in percent.
pub const SNAPSHOT_PERCENT: u32 = 20;

/// For what LVM notes about a snapshot.
const SNAPSHOT_BYTES_MIN: u64 = 16 << 20;

fn run(program: &str, args: &[&str]) -> Result<Output, String> {
    let lvm = Lvm::find(Deadline::after(COMMAND_TIMEOUT)).map_err(|e| e.to_string())?;
    let lvm = lvm.ok_or("LVM is not installed")?;
    lvm.run(program, args, COMMAND_TIMEOUT).map_err(|e| e.to_string())
}

fn run_checked(program: &str, args: &[&str]) -> Result<String, String> {
    let output = run(program, args)?;
    if output.success() { Ok(output.stdout) } else { Err(format!("{program}: {}", output.reason())) }
}

/// One row for each object of a report: its fields as texts.
fn rows(program: &str, fields: &str, objects: &[&str]) -> Result<Vec<Vec<String>>, String> {
    let format = ["--reportformat", "json", "--units", "b", "--nosuffix", "-o", fields];
    rows_of(&run_checked(program, &[&format, objects].concat())?, fields)
        .ok_or_else(|| format!("cannot parse the output of {program}"))
}

fn rows_of(report: &str, fields: &str) -> Option<Vec<Vec<String>>> {
    let report: Value = serde_json::from_str(report).ok()?;
    let kinds = report.get("report")?.as_array()?.iter().filter_map(Value::as_object);
    let objects = kinds.flat_map(|kind| kind.values()).filter_map(Value::as_array).flatten();
    let text = |object: &Value, field: &str| object.get(field)?.as_str().map(str::to_owned);
    Some(
        objects
            .map(|o| fields.split(',').map(|field| text(o, field).unwrap_or_default()).collect())
            .collect(),
    )
}

/// Thin pools, and groups that have none.
pub fn pools() -> Vec<Pool> {
    let thin = rows("lvs", "vg_name,lv_name", &["-S", "segtype=thin-pool"]).unwrap_or_default();
    let groups = rows("vgs", "vg_name", &[]).unwrap_or_default().into_iter().flatten();
    let thick = groups.filter(|group| thin.iter().all(|pool| pool[0] != *group));
    let thick = thick.map(|group| Pool::Lvm { group, thin: None });
    let thin = thin.iter().map(|pool| Pool::Lvm { group: pool[0].clone(), thin: Some(pool[1].clone()) });
    thick.chain(thin).collect()
}

/// The volume group of that name, also if it has a thin pool.
pub fn pool(name: &str) -> Option<Pool> {
    let mut groups = rows("vgs", "vg_name", &[]).ok()?.into_iter().flatten();
    groups.find(|group| group == name).map(|group| Pool::Lvm { group, thin: None })
}

pub fn space(group: &str, thin: Option<&str>) -> Result<Space, String> {
    let missing = || format!("cannot find pool {group}{}", thin.map(|t| format!("/{t}")).unwrap_or_default());
    let number = |text: &String| text.parse::<f64>().map_err(|_| missing());
    let Some(thin) = thin else {
        let found = rows("vgs", "vg_free,vg_size", &[group])?;
        let row = found.first().ok_or_else(missing)?;
        return Ok(Space { free: number(&row[0])? as u64, total: number(&row[1])? as u64 });
    };
    let found = rows("lvs", "lv_size,data_percent", &[&format!("{group}/{thin}")])?;
    let row = found.first().ok_or_else(missing)?;
    let (total, used) = (number(&row[0])?, number(&row[1])?);
    Ok(Space { free: (total * (100.0 - used) / 100.0) as u64, total: total as u64 })
}

/// A thin pool may be told to hand out blocks with what was in them before.
pub fn is_zeroed(group: &str, thin: &str) -> Result<bool, String> {
    let found = rows("lvs", "zero", &[&format!("{group}/{thin}")])?;
    Ok(found.first().is_some_and(|row| row[0] == "zero"))
}

pub fn disk(path: &Path) -> Result<Disk, String> {
    let about =
        |e: String| format!("{} is not a logical volume, a zvol or a regular file: {e}", path.display());
    let found = rows("lvs", "vg_name,lv_name,pool_lv,lv_path,lv_dm_path", &[&path.to_string_lossy()])
        .map_err(about)?;
    // lvs takes /dev/md0 for the volume group md0, and lists all that is in it.
    let real = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let is_it = |row: &Vec<String>| row[3..].iter().any(|own| real(Path::new(own)) == real(path));
    let row = found.into_iter().find(is_it).ok_or_else(|| about("not listed by lvs".to_owned()))?;
    let thin = Some(row[2].clone()).filter(|pool| !pool.is_empty());
    Ok(Disk { pool: Pool::Lvm { group: row[0].clone(), thin }, name: row[1].clone() })
}

pub fn bytes(group: &str, name: &str) -> Result<Option<u64>, String> {
    // A name that is not there would be an error.
    let found = rows("lvs", "lv_name,lv_size", &[group])?;
    Ok(found.iter().find(|row| row[0] == name).and_then(|row| row[1].parse().ok()))
}

fn tag(claim: &str) -> String {
    format!("palisade.volume={claim}")
}

pub fn create(
    group: &str,
    thin: Option<&str>,
    name: &str,
    bytes: u64,
    claim: Option<&str>,
) -> Result<(), String> {
    let (size, tag) = (format!("{bytes}b"), claim.map(tag));
    let mut args = match thin {
        Some(thin) => vec!["-y", "-n", name, "-V", &size, "--thinpool", thin, group],
        None => vec!["-y", "-W", "y", "-Z", "y", "-n", name, "-L", &size, group],
    };
    args.extend(tag.iter().flat_map(|tag| ["--addtag", tag]));
    run_checked("lvcreate", &args).map(drop)
}

pub fn has_claim(group: &str, name: &str, claim: &str) -> Result<bool, String> {
    let found = rows("lvs", "lv_tags", &[&format!("{group}/{name}")])?;
    Ok(found.iter().flatten().any(|tags| tags.split(',').any(|found| found == tag(claim))))
}

/// `lvremove` takes the thick snapshots of a volume with it.
pub fn check_remove(group: &str, name: &str) -> Result<(), String> {
    let found = rows("lvs", "lv_name,origin,pool_lv,lv_device_open", &[group])?;
    match found.iter().find(|row| row[1] == name && row[2].is_empty() && row[3] == "open") {
        Some(row) => Err(format!("snapshot {group}/{} is in use", row[0])),
        None => Ok(()),
    }
}

pub fn grow(group: &str, name: &str, bytes: u64) -> Result<(), String> {
    run_checked("lvextend", &["-L", &format!("{bytes}b"), &format!("{group}/{name}")]).map(drop)
}

pub fn remove(group: &str, name: &str) -> Result<(), String> {
    run_checked("lvremove", &["-f", "-y", &format!("{group}/{name}")]).map(drop)
}

/// The size of a snapshot that has to absorb `changes` bytes. It gets the size of its origin if space allows, because
/// a full snapshot becomes invalid.
pub fn snapshot_size(group: &str, name: &str, changes: u64) -> Result<String, String> {
    let (free, needed) = (space(group, None)?.free, changes + changes / 10 + SNAPSHOT_BYTES_MIN);
    if free < needed {
        return Err(format!(
            "not enough space for a snapshot: {group} has {} MiB free, {} MiB needed",
            free >> 20,
            needed >> 20
        ));
    }
    let whole = bytes(group, name)?.unwrap_or(0) + SNAPSHOT_BYTES_MIN;
    Ok(format!("{}b", whole.clamp(needed, free) >> 20 << 20))
}

/// A snapshot of a thin volume needs no room of its own.
pub fn snapshot(group: &str, size: Option<&str>, name: &str, label: &str) -> Result<String, String> {
    let (origin, copy) = (format!("{group}/{name}"), format!("{name}.{label}"));
    let option = if size.is_some_and(|size| size.contains('%')) { "-l" } else { "-L" };
    let size: Vec<&str> = size.into_iter().flat_map(|size| [option, size]).collect();
    run_checked("lvcreate", &[&["-s", "-y", "-n", &copy], &size[..], &[&origin]].concat())?;
    Ok(format!("{group}/{copy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_by_its_fields() {
        let report =
            r#"{"report": [{"vg": [{"vg_name":"vg0", "vg_free":"1073741824"}, {"vg_name":"vg1"}]}]}"#;
        let rows = rows_of(report, "vg_free,vg_name").unwrap();
        assert_eq!(rows, [["1073741824", "vg0"], ["", "vg1"]]);
        assert_eq!(rows_of("no JSON", "vg_name"), None);
    }
}
