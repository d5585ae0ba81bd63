//! `palisade doctor`.

use palisade_inspect::doctor::record::Record;
use palisade_inspect::doctor::report::{status, text};
use palisade_inspect::doctor::{self, compare};
use palisade_ui::{EXIT_USAGE, Failure, print};

use super::json;

/// Check this node's setup for mistakes that would cause a problem later
///
/// Run it after an installation or a change to the node.
///
/// Checks the configuration, engine, io_uring, devices, pools, clock, boot, cluster, fencing and quorum. Also checks
/// the network to each peer and, over ssh, that it has the same configuration. Reports the I/O scheduler, write cache,
/// MTU and socket buffers.
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit status: 0 no problems, 1 warnings, 2 errors, 20 the check could not be run.")]
pub struct Args {
    /// Configuration file (default: the one drbdadm uses)
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    config_file: Option<String>,
    /// Print the findings as JSON
    #[arg(long)]
    json: bool,
    /// Skip the checks that need ssh to the peers
    #[arg(long)]
    no_ssh: bool,
    /// Also store the result for 'palisade monitor metrics'
    #[arg(long)]
    record: bool,
    /// Respond to a JSON request from another node's doctor, read from standard input
    #[arg(long, hide = true)]
    answer: bool,
}

/// Runs the check; prints and gives the exit status.
pub fn run(args: &Args) -> i32 {
    check(args).unwrap_or_else(|failure| failure.report())
}

fn check(args: &Args) -> Result<i32, Failure> {
    let failure = |why: anyhow::Error| Failure::new(EXIT_USAGE, format!("palisade doctor: {why:#}."));
    let file = args.config_file.as_deref();
    if args.answer {
        print(&compare::respond(std::io::stdin().lock(), file).map_err(failure)?);
        return Ok(0);
    }
    let findings = doctor::run(file, !args.no_ssh);
    if args.record {
        Record::write(&findings).map_err(failure)?;
    }
    print(&if args.json { json(&findings).map_err(failure)? } else { text(&findings) });
    Ok(status(&findings))
}
