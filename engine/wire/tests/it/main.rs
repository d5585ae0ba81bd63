//! The codec against captures, the examples of the specification and random input.
#![allow(clippy::panic, clippy::unwrap_used)]

mod captures;
mod common;
mod examples;
mod fuzz_entries;
mod limits;
mod roundtrip;
mod spec_examples;
