//! Decides which side each sector comes from.
//!
//! A part that both sides define in the same way is valid with the metadata of either, and is decided alone. Everything
//! else (partition tables, LVM metadata, free space, parts that were created, removed or moved) is one unit, so that
//! metadata never describes data that was not taken with it.

use anyhow::Result;
use palisade_node::merge::Survey;
use palisade_node::merge::blocks::{self, Extent};
use palisade_volume::guard::merge::Sectors;

/// The name of the unit for everything that is not decided alone.
pub const METADATA: &str = "metadata";

/// Sectors that are all taken from one side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unit {
    /// The first one names the unit.
    pub names: Vec<String>,
    /// The names that only one side has.
    pub exclusive: [Vec<String>; 2],
    pub sectors: Sectors,
    /// The bytes that each side changed.
    pub changed: [u64; 2],
}

impl Unit {
    fn new([one, other]: [&[String]; 2], changed: [u64; 2], sectors: Sectors) -> Self {
        let only = |own: &[String], others: &[String]| {
            Vec::from_iter(own.iter().filter(|name| !others.contains(name)).cloned())
        };
        let exclusive = [only(one, other), only(other, one)];
        Self { names: [one, &exclusive[1]].concat(), exclusive, sectors, changed }
    }

    pub fn name(&self) -> &str {
        self.names.first().map_or(METADATA, String::as_str)
    }

    /// The side that wrote, unless both did.
    pub fn writer(&self) -> Option<usize> {
        self.changed.iter().position(|bytes| *bytes > 0).filter(|_| self.changed.contains(&0))
    }
}

/// The units that were written. `differ` tells whether the sides have different data anywhere in some sectors.
pub fn units(sides: &[Survey; 2], mut differ: impl FnMut(&Sectors) -> Result<bool>) -> Result<Vec<Unit>> {
    let mut changed = |sectors: &Sectors| -> Result<[u64; 2]> {
        let marked = sides.each_ref().map(|side| blocks::within(&side.marked, sectors));
        let mut bytes = marked.each_ref().map(|marked| blocks::bytes(marked.iter()));
        // Bitmaps are coarser than parts and writes. A side has not written if all that it marked is equal on both.
        for (bytes, marked) in bytes.iter_mut().zip(&marked) {
            *bytes *= u64::from(differ(marked)?);
        }
        Ok(bytes)
    };
    let (mut units, mut rest) = (Vec::new(), blocks::sectors(&sides[0].volumes));
    let mut decided = Vec::new();
    for part in &sides[0].parts {
        let Some(twin) = sides[1].parts.iter().find(|twin| twin.ids == part.ids) else { continue };
        let (shared, longer) =
            match (is_prefix(&part.extents, &twin.extents), is_prefix(&twin.extents, &part.extents)) {
                (true, true) => (part, None),
                (true, false) => (part, Some((1, twin))),
                (false, true) => (twin, Some((0, part))),
                (false, false) => continue,
            };
        // Data that was written to the longer version needs the metadata of that version.
        if let Some((side, longer)) = longer
            && changed(&blocks::sectors(&longer.extents))?[side] > 0
        {
            continue;
        }
        let sectors = blocks::sectors(&shared.extents);
        sectors.iter().for_each(|extent| rest.remove(extent.clone()));
        units.push(Unit::new([&part.names, &twin.names], changed(&sectors)?, sectors));
        decided.push(&part.ids);
    }
    let [one, other] = sides.each_ref().map(|side| {
        let parts = side.parts.iter().filter(|part| !decided.contains(&&part.ids));
        Vec::from_iter([METADATA.to_owned()].into_iter().chain(parts.flat_map(|part| part.names.clone())))
    });
    units.sort_by(|one, other| one.names.cmp(&other.names));
    units.push(Unit::new([&one, &other], changed(&rest)?, rest));
    units.retain(|unit| unit.changed != [0, 0]);
    Ok(units)
}

/// Whether `long` maps every logical sector of `short` to the same place.
fn is_prefix(short: &[Extent], long: &[Extent]) -> bool {
    let Some((last, before)) = short.split_last() else { return true };
    long.starts_with(before)
        && long.get(before.len()).is_some_and(|same| same.start == last.start && same.end >= last.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_node::merge::contents::Part;

    type Layout<'l> = &'l [(&'l str, &'l [(u64, u64)])];

    const BASE: Layout<'_> = &[("a", &[(10, 20)]), ("b", &[(20, 30)])];

    fn side(layout: Layout<'_>, marked: &[u64]) -> Survey {
        let part = |(name, extents): &(&str, &[(u64, u64)])| Part {
            ids: name.split('+').map(str::to_owned).collect(),
            names: name.split('+').map(str::to_owned).collect(),
            extents: extents.iter().map(|(start, end)| *start..*end).collect(),
        };
        Survey {
            volumes: Vec::from_iter(Some(0..100)),
            ancestors: Vec::new(),
            has_written: true,
            parts: layout.iter().map(part).collect(),
            marked: marked.iter().map(|sector| *sector..sector + 1).collect(),
        }
    }

    /// The units with their writers, if only the sectors in `equal` have the same data on both sides.
    fn plan(sides: &[Survey; 2], equal: &[u64]) -> String {
        let differ =
            |sectors: &Sectors| Ok(sectors.iter().cloned().flatten().any(|sector| !equal.contains(&sector)));
        let units = units(sides, differ).unwrap();
        let all: Sectors = units.iter().flat_map(|unit| unit.sectors.iter().cloned()).collect();
        assert_eq!(
            blocks::bytes(all.iter()),
            blocks::bytes(units.iter().flat_map(|unit| unit.sectors.iter()))
        );
        let line = |unit: &Unit| {
            format!(
                "{}:{}",
                unit.names.join("+"),
                unit.writer().map_or("both", |side| ["left", "right"][side])
            )
        };
        Vec::from_iter(units.iter().map(line)).join(" ")
    }

    #[test]
    fn a_part_comes_from_the_side_that_wrote_it() {
        assert_eq!(plan(&[side(BASE, &[19]), side(BASE, &[20])], &[]), "a:left b:right");
        assert_eq!(plan(&[side(BASE, &[10, 21]), side(BASE, &[29])], &[]), "a:left b:both");
    }

    #[test]
    fn marks_on_equal_data_are_no_conflict() {
        assert_eq!(plan(&[side(BASE, &[19, 20, 0]), side(BASE, &[25, 0])], &[20, 0]), "a:left b:right");
        assert_eq!(plan(&[side(BASE, &[19]), side(BASE, &[25])], &[19]), "b:right");
        assert_eq!(plan(&[side(BASE, &[25]), side(BASE, &[25])], &[]), "b:both");
    }

    #[test]
    fn a_new_part_comes_with_the_metadata() {
        let created = side(&[BASE[0], BASE[1], ("c", &[(30, 40)])], &[0, 35]);
        assert_eq!(plan(&[side(BASE, &[10]), created.clone()], &[]), "a:left metadata+c:right");
        let rival = side(&[BASE[0], BASE[1], ("d", &[(30, 40)])], &[0, 10]);
        assert_eq!(plan(&[rival, created], &[]), "a:left metadata+d+c:both");
    }

    #[test]
    fn writes_to_a_part_that_the_other_side_removed_moved_or_snapshotted_conflict() {
        for (changed, names) in [
            (&[BASE[1]][..], "a"),
            (&[("a", &[(50, 60)][..]), BASE[1]], "a"),
            (&[("a", &[(10, 15)][..]), BASE[1]], "a"),
            (&[("a+snap", &[(10, 20), (30, 40)][..]), BASE[1]], "a+snap"),
        ] {
            assert_eq!(
                plan(&[side(BASE, &[12]), side(changed, &[0])], &[]),
                format!("metadata+{names}:both")
            );
        }
    }

    #[test]
    fn a_grown_part_needs_its_metadata_only_if_it_was_written_there() {
        let grown: Layout<'_> = &[("a", &[(10, 20), (30, 40)]), BASE[1]];
        assert_eq!(plan(&[side(BASE, &[12]), side(grown, &[0])], &[]), "a:left metadata:right");
        assert_eq!(plan(&[side(grown, &[0, 12]), side(BASE, &[22])], &[]), "b:right metadata+a:left");
        assert_eq!(plan(&[side(grown, &[0, 35]), side(BASE, &[12])], &[]), "metadata+a:both");
    }
}
