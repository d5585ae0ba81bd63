//! Parses the JSON reports of `lvs`, `vgs` and `pvs`.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{Result, StorageError};

/// The options for a report with sizes in bytes. The list of fields follows them.
pub const FORMAT: [&str; 6] = ["--reportformat", "json", "--units", "b", "--nosuffix", "-o"];

/// The fields of a [`LogicalVolume`].
pub const VOLUME_FIELDS: [&str; 16] = [
    "vg_name",
    "lv_name",
    "lv_attr",
    "lv_size",
    "lv_tags",
    "origin",
    "pool_lv",
    "segtype",
    "data_percent",
    "metadata_percent",
    "lv_kernel_major",
    "lv_kernel_minor",
    "vg_extent_size",
    "vg_free",
    "lv_snapshot_invalid",
    "lv_merging",
];

/// One row for each object of a report, with the values of these fields. A missing field is empty, because with
/// `report/compact_output` in `lvm.conf`, LVM omits a column that is empty in every row.
pub fn rows<const N: usize>(
    program: &'static str,
    report: &str,
    fields: [&str; N],
) -> Result<Vec<[String; N]>> {
    let report: Value =
        serde_json::from_str(report).map_err(|source| StorageError::Report { program, source })?;
    let parts = report["report"].as_array().ok_or(StorageError::MissingField { program, field: "report" })?;
    let objects = parts.iter().filter_map(Value::as_object).flat_map(|part| part.values());
    let row = |object: &Value| fields.map(|field| object[field].as_str().unwrap_or_default().to_owned());
    Ok(objects.filter_map(Value::as_array).flatten().map(row).collect())
}

/// A logical volume, as `lvs` reports it.
#[derive(Debug, Clone)]
pub struct LogicalVolume {
    /// The volume group.
    pub group: String,
    /// Without the brackets of a hidden volume.
    pub name: String,
    /// Size in KiB.
    pub kib: u64,
    /// Its LVM tags.
    pub tags: Vec<String>,
    /// The origin of a snapshot. Empty for other volumes, also after a merge or a split.
    pub origin: String,
    /// The thin pool; empty if there is none.
    pub pool: String,
    /// Whether it is a thin volume.
    pub is_thin: bool,
    /// Used part of a pool or a snapshot.
    pub data_percent: Option<f64>,
    /// Used part of a pool's metadata.
    pub metadata_percent: Option<f64>,
    /// Major and minor number, while it is active.
    pub device: Option<(u64, u64)>,
    /// Extent size of the volume group in KiB.
    pub extent_kib: u64,
    /// Free space of the volume group in KiB.
    pub group_free_kib: u64,
    /// A program or a mount has it open.
    pub is_open: bool,
    /// It is a snapshot that has overflowed.
    pub is_invalid: bool,
    /// It is a snapshot that is being merged into its origin.
    pub is_merging: bool,
}

impl LogicalVolume {
    /// Parses a report of `lvs` that has the fields of this type. Returns each volume once.
    pub fn parse_all(report: &str) -> Result<Vec<Self>> {
        let (mut rows, mut seen) = (rows("lvs", report, VOLUME_FIELDS)?, BTreeSet::new());
        // `segtype` makes lvs print a row for each segment of a volume.
        rows.retain(|[group, name, ..]| seen.insert((group.clone(), name.clone())));
        // The first four are never empty.
        match VOLUME_FIELDS
            .iter()
            .take(4)
            .enumerate()
            .find(|(index, _)| rows.iter().any(|row| row[*index].is_empty()))
        {
            Some((_, field)) => Err(StorageError::MissingField { program: "lvs", field }),
            None => Ok(rows.into_iter().map(Self::of).collect()),
        }
    }

    fn of(row: [String; 16]) -> Self {
        let [group, name, attributes, size, tags, origin, pool, segment_type, rest @ ..] = row;
        let [data, metadata, major, minor, extent, free, invalid, merging] = rest;
        let kib = |bytes: &str| bytes.parse::<u64>().unwrap_or(0) / 1024;
        let attribute = |index: usize| attributes.as_bytes().get(index);
        Self {
            group,
            name: name.trim_start_matches('[').trim_end_matches(']').to_owned(),
            kib: kib(&size),
            tags: tags.split_terminator(',').map(str::to_owned).collect(),
            origin,
            pool,
            is_thin: segment_type == "thin",
            data_percent: data.parse().ok(),
            metadata_percent: metadata.parse().ok(),
            device: major.parse().ok().zip(minor.parse().ok()),
            extent_kib: kib(&extent),
            group_free_kib: kib(&free),
            is_open: attribute(5) == Some(&b'o'),
            // Fifth character of lv_attr: I is an invalid snapshot, S an invalid suspended one.
            is_invalid: invalid == "snapshot invalid" || matches!(attribute(4), Some(b'I' | b'S')),
            is_merging: merging == "merging" || matches!(attribute(0), Some(b'S')),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_by_its_fields() {
        let report = r#"{"report": [{"vg": [{"vg_name":"vg0", "vg_free":"1073741824"}, {"vg_name":"vg1", "vg_free":""}]}]}"#;
        assert_eq!(
            rows("vgs", report, ["vg_free", "vg_name"]).unwrap(),
            [["1073741824", "vg0"], ["", "vg1"]]
        );
        for bad in ["no JSON", "[]"] {
            rows("vgs", bad, ["vg_size"]).unwrap_err();
        }
        LogicalVolume::parse_all(report).unwrap_err();
    }

    #[test]
    fn a_compact_report_omits_empty_columns() {
        let report = r#"{"report": [{"lv": [{"vg_name":"vg0", "lv_name":"a", "lv_attr":"-wi-a-----", "lv_size":"4096"}]}]}"#;
        assert_eq!(rows("lvs", report, ["lv_name", "pool_lv"]).unwrap(), [["a", ""]]);
        assert_eq!(LogicalVolume::parse_all(report).unwrap()[0].kib, 4);
    }

    #[test]
    fn a_volume_of_several_segments_counts_once() {
        let row = |group| {
            format!(r#"{{"vg_name":"{group}", "lv_name":"a", "lv_attr":"swi-a-s---", "lv_size":"4096"}}"#)
        };
        let report = format!(r#"{{"report": [{{"seg": [{}]}}]}}"#, ["vg0", "vg1", "vg0"].map(row).join(","));
        let groups = LogicalVolume::parse_all(&report).unwrap().into_iter().map(|volume| volume.group);
        assert_eq!(Vec::from_iter(groups), ["vg0", "vg1"]);
    }

    #[test]
    fn a_real_report_is_understood() {
        let all = LogicalVolume::parse_all(include_str!("../../tests/data/lvs-2.03.16.json")).unwrap();
        let [a, t, pool, spare] =
            ["a", "t", "pool", "lvol0_pmspare"].map(|name| all.iter().find(|lv| lv.name == name).unwrap());
        assert_eq!((a.device, spare.device), (Some((253, 0)), None));
        assert_eq!((a.is_thin, a.kib, a.extent_kib, a.group_free_kib), (false, 65_536, 4096, 413_696));
        assert_eq!((t.is_thin, &*t.pool, pool.data_percent), (true, "pool", Some(0.0)));
        assert_eq!(pool.metadata_percent, Some(10.94));
    }
}
