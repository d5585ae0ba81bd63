//! The fuzz entry function of the control sockets on damaged valid inputs, without a fuzzer.

#[path = "../../../../fuzz/entries/control.rs"]
mod entry;

#[test]
fn damaged_seeds() {
    palisade_testing::fuzz(entry::control, &entry::seeds());
}
