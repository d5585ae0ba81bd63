//! The encoding that disks, state files and packets share. Numbers are big-endian.
//!
//! | value | bytes | fields |
//! | --- | --- | --- |
//! | term | 16 | round, promotion |
//! | roster | 44 | lineage (8), term, number (8), voters (4), holders (4), decided (4); all zero for none |
//! | voter | 60 | promised term, roster; all zero for a blank voter |
//! | ledger | 196 | voter, serial (4), restored (4), seen (32 × 4) |
//! | step | 8 | term, number |
//! | ancestry | 252 | epoch (4), origin (4), confirmed step, its holders (4), written step, 14 × (term, first, last, holders); all zero for none |
//! | a ledger's annex | 256 | resigned (4), ancestry |

use crate::ancestry::{Ancestry, SPANS, Span, Step};
use crate::ledger::Ledger;
use crate::nodes::{NODES_MAX, NodeMask};
use crate::roster::{Roster, Term, Version};
use crate::voter::{Record, Voter};

/// A value with an encoding of `LEN` bytes.
pub trait Encoded: Sized {
    /// The length of the encoding.
    const LEN: usize;

    /// Appends the encoding.
    fn encode(&self, out: &mut Vec<u8>);

    /// Takes a value from the front of `bytes`. `None` if they are too short, or encode no valid value.
    fn decode(bytes: &mut &[u8]) -> Option<Self>;
}

impl Encoded for u64 {
    const LEN: usize = 8;

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.to_be_bytes());
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        bytes.split_off(..Self::LEN)?.try_into().ok().map(Self::from_be_bytes)
    }
}

impl Encoded for u32 {
    const LEN: usize = 4;

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.to_be_bytes());
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        bytes.split_off(..Self::LEN)?.try_into().ok().map(Self::from_be_bytes)
    }
}

impl Encoded for bool {
    const LEN: usize = u32::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        u32::from(*self).encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        u32::decode(bytes).filter(|flag| *flag <= 1).map(|flag| flag == 1)
    }
}

impl<const N: usize> Encoded for [u32; N] {
    const LEN: usize = N * u32::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.iter().flat_map(|number| number.to_be_bytes()));
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let numbers: &[[u8; 4]; N] = bytes.split_off(..Self::LEN)?.as_chunks().0.try_into().ok()?;
        Some(numbers.map(u32::from_be_bytes))
    }
}

impl Encoded for NodeMask {
    const LEN: usize = u32::LEN;

    /// The upper half of a mask names no node.
    fn encode(&self, out: &mut Vec<u8>) {
        (self.0 as u32).encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        u32::decode(bytes).map(|mask| Self(mask.into()))
    }
}

impl Encoded for Term {
    const LEN: usize = 2 * u64::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        self.round.encode(out);
        self.promotion.encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { round: u64::decode(bytes)?, promotion: u64::decode(bytes)? })
    }
}

/// What stands for no roster.
fn zero() -> Roster {
    Roster { decided: false, ..Roster::first(NodeMask::EMPTY, NodeMask::EMPTY) }
}

impl Encoded for Option<Roster> {
    const LEN: usize = Term::LEN + 2 * u64::LEN + 2 * NodeMask::LEN + bool::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        let Roster { lineage, version, voters, holders, decided } = self.unwrap_or_else(zero);
        lineage.encode(out);
        version.term.encode(out);
        version.number.encode(out);
        voters.encode(out);
        holders.encode(out);
        decided.encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let lineage = u64::decode(bytes)?;
        let version = Version { term: Term::decode(bytes)?, number: u64::decode(bytes)? };
        let (voters, holders) = (NodeMask::decode(bytes)?, NodeMask::decode(bytes)?);
        let decided = bool::decode(bytes)?;
        let roster = Roster { lineage, version, voters, holders, decided };
        if roster == zero() {
            return Some(None);
        }
        (!holders.is_empty() && voters.contains(holders)).then_some(Some(roster))
    }
}

impl Encoded for Voter {
    const LEN: usize = Term::LEN + <Option<Roster>>::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        self.0.map_or_default(|record| record.promised).encode(out);
        self.roster().encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let promised = Term::decode(bytes)?;
        match <Option<Roster>>::decode(bytes)? {
            None => (promised == Term::default()).then_some(Self(None)),
            Some(roster) => {
                (promised >= roster.version.term).then_some(Self(Some(Record { promised, roster })))
            }
        }
    }
}

impl Encoded for Ledger {
    const LEN: usize = Voter::LEN + u32::LEN + bool::LEN + <[u32; NODES_MAX]>::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        self.voter.encode(out);
        self.serial.encode(out);
        self.restored.encode(out);
        self.seen.encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let (voter, serial, restored) = (Voter::decode(bytes)?, u32::decode(bytes)?, bool::decode(bytes)?);
        Some(Self { voter, serial, restored, seen: Encoded::decode(bytes)?, ..Self::default() })
    }
}

/// The fields that version 0.2 lacks are encoded separately, so that it can read the others.
impl Ledger {
    /// The length of the annex.
    pub const ANNEX_LEN: usize = bool::LEN + <Option<Ancestry>>::LEN;

    /// Appends the annex.
    pub fn encode_annex(&self, out: &mut Vec<u8>) {
        self.resigned.encode(out);
        self.ancestry.encode(out);
    }

    /// This ledger with the annex from the front of `bytes`.
    pub fn decode_annex(self, bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { resigned: bool::decode(bytes)?, ancestry: Encoded::decode(bytes)?, ..self })
    }
}

impl Encoded for Step {
    const LEN: usize = 2 * u32::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        [self.term, self.number].encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Encoded::decode(bytes).map(|[term, number]: [u32; 2]| Self { term, number })
    }
}

impl Encoded for Option<Ancestry> {
    const LEN: usize = u64::LEN + 2 * Step::LEN + NodeMask::LEN + SPANS * 4 * u32::LEN;

    fn encode(&self, out: &mut Vec<u8>) {
        let Some(ancestry) = self else { return out.extend([0; Self::LEN]) };
        [ancestry.epoch, ancestry.origin].encode(out);
        ancestry.confirmed.encode(out);
        ancestry.confirmed_holders.encode(out);
        ancestry.written.encode(out);
        for span in ancestry.spans {
            [span.term, span.first, span.last].encode(out);
            span.holders.encode(out);
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let bytes = &mut bytes.split_off(..Self::LEN)?;
        let [epoch, origin]: [u32; 2] = Encoded::decode(bytes)?;
        if origin == 0 {
            return (epoch == 0 && bytes.iter().all(|byte| *byte == 0)).then_some(None);
        }
        let (confirmed, confirmed_holders) = (Step::decode(bytes)?, NodeMask::decode(bytes)?);
        let (written, mut spans) = (Step::decode(bytes)?, [Span::default(); SPANS]);
        for span in &mut spans {
            let [term, first, last] = Encoded::decode(bytes)?;
            *span = Span { term, first, last, holders: NodeMask::decode(bytes)? };
        }
        Some(Some(Ancestry { origin, epoch, spans, confirmed, confirmed_holders, written }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(voter: Voter) -> Vec<u8> {
        let mut bytes = Vec::new();
        voter.encode(&mut bytes);
        bytes
    }

    fn sample() -> Record {
        let version = Version { term: Term { round: 3, promotion: 4 }, number: 5 };
        let roster = Roster { lineage: 8, version, voters: NodeMask(7), holders: NodeMask(6), decided: true };
        Record { promised: Term { round: 9, promotion: 2 }, roster }
    }

    #[test]
    fn the_format_is_fixed() {
        let voter = Voter(Some(sample()));
        let words = [0, 9, 0, 2, 0, 8, 0, 3, 0, 4, 0, 5, 7, 6, 1];
        let bytes: Vec<u8> = words.into_iter().flat_map(u32::to_be_bytes).collect();
        assert_eq!(encoded(voter), bytes);
        assert_eq!(Voter::decode(&mut &bytes[..]), Some(voter));
        assert_eq!(encoded(Voter(None)), [0; Voter::LEN]);
        assert_eq!(Voter::decode(&mut &[0; Voter::LEN][..]), Some(Voter(None)));

        let ledger = Ledger { voter, serial: 2, restored: true, seen: [3; NODES_MAX], ..Ledger::default() };
        let rest = [2, 1].into_iter().chain([3; NODES_MAX]).flat_map(u32::to_be_bytes);
        let (bytes, mut out): (Vec<u8>, _) = (bytes.into_iter().chain(rest).collect(), Vec::new());
        ledger.encode(&mut out);
        assert_eq!((&out, out.len()), (&bytes, Ledger::LEN));
        assert_eq!(Ledger::decode(&mut &bytes[..]), Some(ledger));
    }

    #[test]
    fn the_format_of_the_annex_is_fixed() {
        let mut ancestry = Ancestry {
            confirmed: Step { term: 3, number: 4 },
            confirmed_holders: NodeMask(5),
            written: Step { term: 6, number: 7 },
            ..Ancestry::new(2)
        };
        ancestry.spans[0] = Span { term: 8, first: 9, last: 10, holders: NodeMask(11) };
        let ledger = Ledger { resigned: true, ancestry: Some(ancestry), ..Ledger::default() };
        let words = [1, 0].into_iter().chain(2..=11).chain([0; 52]);
        let (bytes, mut out): (Vec<u8>, _) = (words.flat_map(u32::to_be_bytes).collect(), Vec::new());
        ledger.encode_annex(&mut out);
        assert_eq!((&out, out.len()), (&bytes, Ledger::ANNEX_LEN));
        assert_eq!(Ledger::default().decode_annex(&mut &bytes[..]), Some(ledger));
        assert_eq!(ledger.decode_annex(&mut &[0; Ledger::ANNEX_LEN][..]), Some(Ledger::default()));
    }

    #[test]
    fn invalid_records_are_rejected() {
        let valid = sample();
        let with =
            |holders| Record { roster: Roster { holders: NodeMask(holders), ..valid.roster }, ..valid };
        for record in [with(0), with(8), Record { promised: Term::default(), ..valid }] {
            assert_eq!(Voter::decode(&mut &encoded(Voter(Some(record)))[..]), None, "{record:?}");
        }
        assert_eq!(Voter::decode(&mut &encoded(Voter(Some(valid)))[1..]), None);
    }
}
