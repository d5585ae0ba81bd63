//! The fuzz entry function on random and on damaged valid inputs, without a fuzzer.

#[path = "../../../fuzz/entries/outdater.rs"]
mod entries;

use entries::outdater_frame;
use proptest::prelude::*;

/// A frame of each kind up to where it is not understood, so that damage reaches the fields.
const HEADS: [&[u8]; 3] = [b"\x00\x26GPlsO\x01", b"\x00\x80QPlsO\x01", b"\x00\x40APlsO\x01"];

proptest! {
    #[test]
    fn random_bytes(input in prop::collection::vec(any::<u8>(), 0..1200)) {
        outdater_frame(&input);
    }

    #[test]
    fn random_bytes_behind_valid_heads(
        head in 0usize..3, fields in prop::collection::vec(prop_oneof![any::<u8>(), 0u8..3], 0..200)
    ) {
        outdater_frame(&[HEADS[head], &fields].concat());
    }
}
