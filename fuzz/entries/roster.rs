//! Fuzzes the roster's records and its state file; `wire_decode` has its packets. Any bytes may be rejected, none may panic, a
//! record has one encoding, and no request makes a voter take back a promise or store what it cannot read. Used by the
//! libFuzzer target and by an ordinary test.

use palisade_metadata::vote_file::VoteFile;
use palisade_roster::{Encoded, Ledger, NodeMask, Request, Roster, Term, Voter};
use std::io::Write;

const MAGIC: &[u8] = b"PalVote3";

/// The bytes as a ledger that is followed by requests, and as the records of a state file.
pub fn roster(input: &[u8]) {
    vote(input);
    // A fuzzer would not find the checksum.
    let mut file = [MAGIC, input].concat();
    crc32c::crc32c(&file).encode(&mut file);
    let mut stored = tempfile::NamedTempFile::new().expect("a temporary file");
    stored.write_all(&file).expect("space for it");
    let (votes, error) = VoteFile::<()>::open(stored.path().to_owned());
    assert!(error.is_none() || votes.get("r0", 0).is_none(), "an invalid file has no votes");
}

fn vote(mut input: &[u8]) -> Option<()> {
    let mut ledger: Ledger = decode(&mut input)?;
    loop {
        let request = match input.split_off_first()? % 3 {
            0 => Request::Promise { term: decode(&mut input)?, seen: None },
            1 => Request::Record(decode::<Option<Roster>>(&mut input)??),
            _ => Request::Admit(decode::<Option<Roster>>(&mut input)??),
        };
        let (before, mut voter) = (ledger.voter(), ledger.voter());
        voter.handle(request);
        let version = |voter: Voter| voter.roster().map(|roster| roster.version);
        assert!(voter.promised() >= before.promised() && version(voter) >= version(before));
        ledger.set_voter(voter);
        assert_eq!(Ledger::decode(&mut &encoded(&ledger)[..]), Some(ledger));
    }
}

fn decode<T: Encoded>(input: &mut &[u8]) -> Option<T> {
    let bytes = *input;
    let value = T::decode(input)?;
    assert_eq!(bytes.split_at(T::LEN), (&encoded(&value)[..], *input));
    Some(value)
}

fn encoded(value: &impl Encoded) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes
}

/// A blank and a voting ledger with each kind of request, and a state file.
pub fn seeds() -> Vec<Vec<u8>> {
    let first = Roster::first(NodeMask(7), NodeMask(3));
    let mut next = Roster { holders: NodeMask(1), ..first };
    next.version.term = Term { round: 2, promotion: 1 };
    let requests =
        [vec![2], encoded(&Some(first)), vec![0], encoded(&next.version.term), vec![1], encoded(&Some(next))]
            .concat();
    let voting = encoded(&Ledger { voter: Voter::new(first), serial: 1, ..Ledger::default() });
    vec![
        [&encoded(&Ledger::default())[..], &requests].concat(),
        [&voting[..], &requests].concat(),
        [&b"\0\0\0\x02r0\0\0\0\0"[..], &voting, &[0; Ledger::ANNEX_LEN]].concat(),
    ]
}
