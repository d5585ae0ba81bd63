//! `palisade config export`.

use std::io::Write;

use anyhow::{Context, Result};
use palisade_commands::apply::export;

/// Print all volumes and services as a file for 'palisade config apply'
///
/// The file has no secrets. Resources that it cannot describe, such as hand-written ones, are named on standard error.
#[derive(Debug, clap::Args)]
pub struct Args {}

pub fn run() -> Result<()> {
    std::io::stdout().write_all(export::run()?.text()?.as_bytes()).context("cannot write the definition")
}
