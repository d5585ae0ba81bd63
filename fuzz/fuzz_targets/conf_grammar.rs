//! libFuzzer target; see `entries/conf_grammar.rs`.
#![no_main]

#[path = "../entries/conf_check.rs"]
mod conf_check;
#[path = "../entries/conf_grammar.rs"]
mod conf_grammar;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    conf_check::check(&conf_grammar::includes(), conf_grammar::configuration(input).as_bytes())
});
