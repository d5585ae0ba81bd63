//! Reads the metadata of an LVM physical volume.
//!
//! LVM's tools need a block device that begins with the physical volume. A Secondary has none, and a loop device on its
//! disk would make udev activate the volume group.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Range;
use std::str::Chars;

use anyhow::{Context, Result, bail, ensure};
use crc::{Algorithm, CRC_32_JAMCRC, Crc};

const CRC: Crc<u32> = Crc::<u32>::new(&Algorithm { init: 0xf597_a6cf_u32.reverse_bits(), ..CRC_32_JAMCRC });

/// The label is in one of the first four sectors.
const LABEL_SECTORS: usize = 4;
const AREA_MAGIC: &[u8] = b" LVM2 x[5A%r0N*>";
const AREA_HEADER_BYTES: u64 = 512;
const AREA_IGNORED: u64 = 1;
const TEXT_BYTES_MAX: u64 = 64 << 20;
const DEPTH_MAX: usize = 16;

pub struct PhysicalVolume {
    /// The UUID, without dashes.
    pub id: String,
    /// `None` if it belongs to no group, or leaves the metadata to the other members.
    pub group: Option<Group>,
}

#[derive(Debug)]
pub struct Group {
    pub id: String,
    pub name: String,
    /// Grows with each change.
    pub seqno: u64,
    /// The IDs of its physical volumes.
    pub members: Vec<String>,
    pub volumes: Vec<LogicalVolume>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct LogicalVolume {
    pub id: String,
    pub name: String,
    pub is_visible: bool,
    /// In logical order: the ID of a physical volume, and sectors on it.
    pub extents: Vec<(String, Range<u64>)>,
    /// The logical volumes that it is built on: a thin pool, an origin, the images of a mirror.
    pub uses: Vec<String>,
}

/// `read` returns the given bytes of the physical volume.
pub fn read(read: impl Fn(Range<u64>) -> Result<Vec<u8>>) -> Result<PhysicalVolume> {
    let start = read(0..LABEL_SECTORS as u64 * 512)?;
    let label = start.chunks(512).find(|sector| sector.starts_with(b"LABELONE")).context("no label")?;
    let header = label.get(number(label, 20, 4)? as usize..).context("invalid label")?;
    let id = String::from_utf8_lossy(header.get(..32).context("invalid label")?).into_owned();
    // Two lists of offset and size, each ended by zeroes: the data areas, then the metadata areas.
    let offsets = (40..).step_by(16).map_while(|at| number(header, at, 8).ok());
    for area in offsets.skip_while(|offset| *offset != 0).skip(1).take_while(|offset| *offset != 0) {
        if let Some(text) = read_text(&read, area)? {
            return Ok(PhysicalVolume { id, group: Some(Group::parse(&text)?) });
        }
    }
    Ok(PhysicalVolume { id, group: None })
}

/// The current text in a metadata area, which is a ring behind a header.
fn read_text(read: impl Fn(Range<u64>) -> Result<Vec<u8>>, area: u64) -> Result<Option<String>> {
    let at = |offset: u64, length: u64| {
        let start = area.saturating_add(offset);
        read(start..start.saturating_add(length))
    };
    let header = at(0, AREA_HEADER_BYTES)?;
    ensure!(header.get(4..20) == Some(AREA_MAGIC), "invalid metadata header");
    ensure!(
        number(&header, 0, 4)? == u64::from(CRC.checksum(&header[4..])),
        "bad checksum of the metadata header"
    );
    let (ring, offset, size) = (number(&header, 32, 8)?, number(&header, 40, 8)?, number(&header, 48, 8)?);
    if offset == 0 || number(&header, 60, 4)? & AREA_IGNORED != 0 {
        return Ok(None);
    }
    ensure!(offset < ring && size <= TEXT_BYTES_MAX, "invalid metadata header");
    let first = size.min(ring - offset);
    let text = [at(offset, first)?, at(AREA_HEADER_BYTES, size - first)?].concat();
    ensure!(number(&header, 56, 4)? == u64::from(CRC.checksum(&text)), "bad checksum of the metadata");
    Ok(Some(String::from_utf8_lossy(&text).into_owned()))
}

/// A little-endian number.
fn number(bytes: &[u8], at: usize, length: usize) -> Result<u64> {
    let bytes = bytes.get(at..at + length).context("truncated header")?;
    Ok(bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

impl Group {
    fn parse(text: &str) -> Result<Self> {
        let top = Section::parse(&mut text.chars().peekable(), 0)?;
        let (name, group) = top.sections.first().context("no volume group in the metadata")?;
        let mut members = BTreeMap::new();
        for (alias, member) in group.children("physical_volumes") {
            members.insert(alias.as_str(), (member.text("id")?.replace('-', ""), member.number("pe_start")?));
        }
        let geometry = Geometry { extent_sectors: group.number("extent_size")?, members };
        let volumes = group.children("logical_volumes").iter().map(|(name, volume)| {
            geometry.volume(name, volume).with_context(|| format!("logical volume {name}"))
        });
        let mut volumes: Vec<LogicalVolume> = volumes.collect::<Result<_>>()?;
        // Users know a snapshot by the name of its store, not by that of the volume that ties the store to its origin.
        for (name, volume) in group.children("logical_volumes") {
            for store in volume.sections.iter().filter_map(|(_, segment)| segment.text("cow_store").ok()) {
                for volume in
                    volumes.iter_mut().filter(|volume| [name.as_str(), store].contains(&volume.name.as_str()))
                {
                    volume.is_visible = volume.name == store;
                }
            }
        }
        Ok(Self {
            id: group.text("id")?.to_owned(),
            name: name.clone(),
            seqno: group.number("seqno")?,
            volumes,
            members: geometry.members.into_values().map(|(id, _)| id).collect(),
        })
    }
}

/// What turns extent numbers into sectors.
struct Geometry<'t> {
    extent_sectors: u64,
    /// By alias, such as `pv0`: the ID, and the sector of the first extent.
    members: BTreeMap<&'t str, (String, u64)>,
}

impl Geometry<'_> {
    /// Segment types are not told apart, so that unknown ones are safe: whatever names a physical volume occupies it, and
    /// any other name counts as a dependency.
    fn volume(&self, name: &str, volume: &Section) -> Result<LogicalVolume> {
        let (mut extents, mut uses) = (Vec::new(), Vec::new());
        for (_, segment) in &volume.sections {
            let stripes = segment.number("stripe_count").unwrap_or(1);
            let count = segment.number("extent_count")?.checked_div(stripes).context("no stripes")?;
            for (_, values) in
                segment.values.iter().filter(|(key, _)| !["type", "tags"].contains(&key.as_str()))
            {
                for (at, value) in values.iter().enumerate() {
                    let Word::Quoted(value) = value else { continue };
                    match (self.members.get(value.as_str()), values.get(at + 1)) {
                        (Some((id, start)), Some(Word::Bare(first))) => {
                            let sectors = self.sectors(*start, first, count).context("invalid extent")?;
                            extents.push((id.clone(), sectors));
                        }
                        _ => uses.push(value.clone()),
                    }
                }
            }
        }
        let is_visible =
            volume.values.get("status").is_some_and(|all| all.iter().any(|one| one.text() == "VISIBLE"));
        Ok(LogicalVolume {
            id: volume.text("id")?.to_owned(),
            name: name.to_owned(),
            is_visible,
            extents,
            uses,
        })
    }

    fn sectors(&self, start: u64, first: &str, count: u64) -> Option<Range<u64>> {
        let at = |extent: u64| extent.checked_mul(self.extent_sectors)?.checked_add(start);
        let first: u64 = first.parse().ok()?;
        Some(at(first)?..at(first.checked_add(count)?)?)
    }
}

/// `key = value`, `key = [value, ...]` and `name { ... }`.
#[derive(Default)]
struct Section {
    values: BTreeMap<String, Vec<Word>>,
    sections: Vec<(String, Section)>,
}

enum Token {
    Mark(char),
    Word(Word),
}

enum Word {
    /// A key or a number.
    Bare(String),
    Quoted(String),
}

impl Word {
    fn text(&self) -> &str {
        let (Self::Bare(text) | Self::Quoted(text)) = self;
        text
    }
}

type Input<'t> = Peekable<Chars<'t>>;

impl Section {
    fn parse(input: &mut Input<'_>, depth: usize) -> Result<Self> {
        ensure!(depth < DEPTH_MAX, "the metadata is nested too deeply");
        let mut section = Self::default();
        loop {
            let key = match token(input) {
                Some(Token::Word(key)) => key.text().to_owned(),
                Some(Token::Mark('}')) if depth > 0 => return Ok(section),
                None if depth == 0 => return Ok(section),
                _ => bail!("syntax error in the metadata"),
            };
            match token(input) {
                Some(Token::Mark('{')) => section.sections.push((key, Self::parse(input, depth + 1)?)),
                Some(Token::Mark('=')) => drop(section.values.insert(key, values(input)?)),
                _ => bail!("syntax error in the metadata after '{key}'"),
            }
        }
    }

    fn children(&self, name: &str) -> &[(String, Self)] {
        self.sections.iter().find(|(key, _)| key == name).map_or(&[], |(_, section)| &section.sections)
    }

    fn text(&self, key: &str) -> Result<&str> {
        self.values
            .get(key)
            .and_then(|values| values.first())
            .map(Word::text)
            .with_context(|| format!("no {key}"))
    }

    fn number(&self, key: &str) -> Result<u64> {
        self.text(key)?.parse().with_context(|| format!("invalid {key}"))
    }
}

fn values(input: &mut Input<'_>) -> Result<Vec<Word>> {
    match token(input) {
        Some(Token::Word(value)) => return Ok(vec![value]),
        Some(Token::Mark('[')) => {}
        _ => bail!("missing value in the metadata"),
    }
    let mut values = Vec::new();
    loop {
        match token(input) {
            Some(Token::Word(value)) => values.push(value),
            Some(Token::Mark(']')) => return Ok(values),
            _ => bail!("unterminated list in the metadata"),
        }
    }
}

fn token(input: &mut Input<'_>) -> Option<Token> {
    let is_blank = |c: char| c.is_whitespace() || c == ',' || c == '\0';
    let is_mark = |c: char| "{}[]=".contains(c);
    loop {
        match input.next()? {
            c if is_blank(c) => {}
            c if is_mark(c) => return Some(Token::Mark(c)),
            '#' => drop(input.find(|c| *c == '\n')),
            '"' => {
                let mut word = String::new();
                loop {
                    match input.next()? {
                        '"' => return Some(Token::Word(Word::Quoted(word))),
                        '\\' => word.push(input.next()?),
                        c => word.push(c),
                    }
                }
            }
            first => {
                let rest = std::iter::from_fn(|| input.next_if(|c| !is_blank(*c) && !is_mark(*c)));
                return Some(Token::Word(Word::Bare(std::iter::once(first).chain(rest).collect())));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"vg {
        id = "g" seqno = 7 extent_size = 8192 # 4 MiB
        physical_volumes { pv0 { id = "aa-aa" pe_start = 2048 } pv1 { id = "bb-bb" pe_start = 384 } }
        logical_volumes {
            wide { id = "1" status = ["READ", "VISIBLE"] tags = ["thin"]
                segment1 { extent_count = 4 type = "striped" stripe_count = 2 stripes = ["pv0", 1, "pv1", 0] }
                segment2 { extent_count = 1 type = "striped" stripe_count = 1 stripes = ["pv0", 0] } }
            thin { id = "2" status = [] segment1 { extent_count = 9 type = "thin" thin_pool = "5" device_id = 1 } }
        }
    }
    description = "Write from \"lvcreate\" {."
    "#;

    #[test]
    fn segments_become_sectors_and_dependencies() {
        let group = Group::parse(TEXT).unwrap();
        assert_eq!((group.name.as_str(), group.seqno), ("vg", 7));
        assert_eq!(group.members, ["aaaa", "bbbb"]);
        let [wide, thin] = &group.volumes[..] else { panic!() };
        let on = |id: &str, sectors| (id.to_owned(), sectors);
        assert_eq!(wide.extents, [on("aaaa", 10240..26624), on("bbbb", 384..16768), on("aaaa", 2048..10240)]);
        assert_eq!((wide.is_visible, wide.uses.len()), (true, 0));
        assert_eq!((thin.is_visible, thin.extents.len(), &thin.uses[..]), (false, 0, &["5".to_owned()][..]));
    }

    #[test]
    fn a_snapshot_has_the_name_of_its_store() {
        let text =
            TEXT.replace(r#"tags = ["thin"]"#, "").replace("stripe_count = 1", r#"cow_store = "thin""#);
        let volumes = Group::parse(&text).unwrap().volumes;
        assert_eq!(Vec::from_iter(volumes.iter().map(|volume| volume.is_visible)), [false, true]);
    }

    #[test]
    fn damaged_text_is_refused() {
        let end = TEXT.find("description").unwrap() - "}\n    ".len();
        (0..end).for_each(|length| drop(Group::parse(&TEXT[..length]).unwrap_err()));
        Group::parse(&"a {".repeat(100_000)).unwrap_err();
        Group::parse(&TEXT.replace("stripe_count = 2", "stripe_count = 0")).unwrap_err();
        Group::parse(&TEXT.replace("8192", &u64::MAX.to_string())).unwrap_err();
    }

    #[test]
    fn text_wraps_around_the_ring_and_is_checked() {
        let (ring, offset) = (4096_usize, 4000_usize);
        let mut area = vec![0; ring];
        let (head, tail) = TEXT.as_bytes().split_at(ring - offset);
        area[offset..].copy_from_slice(head);
        area[512..512 + tail.len()].copy_from_slice(tail);
        area[4..20].copy_from_slice(AREA_MAGIC);
        let fields = [ring as u64, offset as u64, TEXT.len() as u64, CRC.checksum(TEXT.as_bytes()).into()];
        area[32..64].copy_from_slice(&fields.map(u64::to_le_bytes).concat());
        let sum = CRC.checksum(&area[4..512]);
        area[..4].copy_from_slice(&sum.to_le_bytes());
        let text = |area: &[u8]| read_text(|at| Ok(area[at.start as usize..at.end as usize].to_vec()), 0);
        assert_eq!(text(&area).unwrap().unwrap(), TEXT);
        area[600] ^= 1;
        assert_eq!(text(&area).unwrap_err().to_string(), "bad checksum of the metadata");
    }
}
