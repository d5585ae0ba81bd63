//! Which content of a chunk is right. If the copies and the records contradict each other, none is.
//!
//! Scrubs, backups and restores of snapshots all decide by this rule.

use palisade_roster::NodeId;

/// A digest as it is compared between replicas.
pub type Digest = [u64; 2];

/// What one node knows about a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record(pub u64);

impl Record {
    /// It was never found equal, or the records were lost.
    pub const UNKNOWN: Self = Self(0);
    /// It was written after it was found equal.
    pub const WRITTEN: Self = Self(1);
    /// A resync has written to it since. It repeats any damage of its source, so it is no second witness.
    pub const COPIED: Self = Self(2);

    /// The record of this content.
    pub fn of(digest: Digest) -> Self {
        Self(digest[0].max(3))
    }

    /// Whether it names a content.
    pub fn is_digest(self) -> bool {
        self != Self::UNKNOWN && !self.is_written()
    }

    /// Whether the application or a resync has written to the chunk since.
    pub fn is_written(self) -> bool {
        self == Self::WRITTEN || self == Self::COPIED
    }
}

/// What a replica has reported.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// The replica.
    pub node: NodeId,
    /// `None`: its disk failed the read.
    pub digest: Option<Digest>,
    /// What it knew before the read.
    pub record: Record,
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some(digest) = self.digest else { return write!(f, "node {} cannot read it", self.node) };
        let record = match self.record {
            Record::UNKNOWN => "no record",
            Record::WRITTEN => "written since the last scrub",
            Record::COPIED => "copied by a resync",
            record if record == Record::of(digest) => "as recorded",
            _ => "not as recorded",
        };
        write!(f, "node {} has {:08x}, {record}", self.node, digest[0] >> 32)
    }
}

/// The start of a SHA-256; `None` if it is too short to be one.
pub fn truncate(sha256: &[u8]) -> Option<Digest> {
    let whole = u128::from_be_bytes(*sha256.first_chunk()?);
    Some([(whole >> 64) as u64, whole as u64])
}

/// The digest of the right content, which at least one replica has. `reports` are those of all replicas.
pub fn right_digest(reports: &[Report], trusted: Option<NodeId>, disputed: bool) -> Option<Digest> {
    let readable = || reports.iter().filter_map(|report| report.digest);
    let recorded = || reports.iter().map(|report| report.record).filter(|record| record.is_digest());
    let fits_records = |digest: &Digest| recorded().all(|record| record == Record::of(*digest));
    let prevails = |digest: &Digest| {
        let votes = readable().filter(|other| other == digest).count();
        votes * 2 > reports.len() || votes == readable().count()
    };
    // Without a record, the majority is the only evidence. One that was made by copying is none.
    let is_witnessed = |digest: &Digest| {
        let agreeing = || reports.iter().filter(|report| report.digest == Some(*digest));
        let witnesses = agreeing().filter(|report| report.record != Record::COPIED).count();
        let dissenters = readable().count() - agreeing().count();
        // A dispute ends when the application writes the same to all, not when a resync overwrites one side.
        let suffices =
            if disputed { witnesses == reports.len() } else { dissenters == 0 || witnesses > dissenters };
        recorded().next().is_some() || suffices
    };
    let known = match readable().find(prevails) {
        Some(digest) => Some(digest).filter(fits_records).filter(is_witnessed),
        // A replica that had missed a write would match its own record. The other one knows of that write.
        None if reports.iter().any(|report| report.record.is_written()) => None,
        None => recorded().next().and(readable().find(fits_records)),
    };
    known.or_else(|| reports.iter().find(|report| Some(report.node) == trusted)?.digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a copy and a record. Letters are contents; `!` is unreadable, `?` unknown, `*` written since,
    /// `#` copied. A leading `disputed` says so.
    fn right(replicas: &str, trusted: Option<u8>) -> Option<char> {
        let report = |(id, word): (u8, &str)| {
            let [copy, record] = word.as_bytes().try_into().unwrap();
            let record = match record {
                b'?' => Record::UNKNOWN,
                b'*' => Record::WRITTEN,
                b'#' => Record::COPIED,
                content => Record::of([u64::from(content); 2]),
            };
            Report {
                node: NodeId::new(id).unwrap(),
                digest: (copy != b'!').then_some([copy.into(); 2]),
                record,
            }
        };
        let (disputed, replicas) =
            replicas.strip_prefix("disputed ").map_or((false, replicas), |rest| (true, rest));
        let reports: Vec<Report> = (0..).zip(replicas.split(' ')).map(report).collect();
        right_digest(&reports, trusted.and_then(NodeId::new), disputed)
            .map(|digest| char::from(digest[0] as u8))
    }

    #[test]
    fn a_majority_or_the_records_decide() {
        for replicas in [
            "a? a?",
            "a* a*",
            "aa ba",
            "ba aa",
            "b? aa",
            "ba a?",
            "!* a*",
            "!a aa",
            "b* a* a*",
            "ba ca aa",
            "!? b? aa",
            "!? !? a?",
            "aa aa ba ba",
            "a* a* b#",
            "aa ba a#",
            "a# a# a*",
            "disputed a* a*",
            "disputed aa ba",
        ] {
            assert_eq!(right(replicas, None), Some('a'), "{replicas}");
        }
    }

    #[test]
    fn doubt_and_contradictions_decide_nothing() {
        for replicas in [
            "a? b?",
            "a* b*",
            "aa b*",
            "aa bb",
            "ba ca",
            "ba ba",
            "ba b*",
            "!a ba",
            "!? !?",
            "a? b? c?",
            "!? a? b?",
            "aa b* b*",
            "a? a? b? b?",
            "a* b* b#",
            "a? b# b#",
            "disputed a? b? b?",
            "disputed !? b?",
            "disputed b* b#",
        ] {
            assert_eq!(right(replicas, None), None, "{replicas}");
        }
    }

    #[test]
    fn the_administrator_decides_only_what_is_unknown() {
        assert_eq!(right("a* b*", Some(1)), Some('b'));
        assert_eq!(right("ba ba", Some(0)), Some('b'));
        assert_eq!(right("aa ba", Some(1)), Some('a'));
        assert_eq!(right("!? a? b?", Some(0)), None);
        assert_eq!(right("disputed a? b? b?", Some(0)), Some('a'));
    }
}
