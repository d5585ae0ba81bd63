//! `palisade cluster report`.

use std::path::PathBuf;

use anyhow::Result;
use palisade_inspect::report;
use palisade_ui::outln;

/// Write one archive of all nodes' state and logs, for a bug report
///
/// Shared secrets, passwords, keys and the arguments of handlers are left out. Host names, addresses and logs are
/// included, so read it before you publish it.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The archive, which must not exist (default: palisade-report-DATE-TIME.tar.gz)
    #[arg(value_hint = clap::ValueHint::FilePath)]
    file: Option<PathBuf>,
    /// How far back the logs reach
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=8760))]
    hours: u32,
}

pub fn run(args: &Args) -> Result<()> {
    outln!("{}", report::run(args.file.clone(), args.hours)?.display());
    Ok(())
}
