//! `palisade doctor`: says what is missing or wrong on this node and towards its peers, each with what mends it. It
//! changes nothing.
//!
//! Each file looks at one area and gives findings. `report.rs` prints them.

mod causes;
mod cluster;
pub mod compare;
mod configuration;
mod host;
mod lvm;
mod peers;
pub mod record;
mod report;
mod resources;
mod settings;
mod tuning;

use std::time::Duration;

use palisade_conf::view::HostView;
use palisade_control::{ResourceStatus, tiebreaker};

use crate::output::{EXIT_USAGE, Failure, print};
use report::Finding;

/// Exit statuses: warnings, and errors, were found.
const EXIT_WARNINGS: i32 = 1;
const EXIT_ERRORS: i32 = 2;

/// An engine or the kernel answers at once unless it is stuck.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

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
    let file = args.config_file.as_deref();
    if args.answer {
        print(&compare::answer(std::io::stdin().lock(), file)?);
        return Ok(0);
    }
    let mut findings = Vec::new();
    let mut setup = configuration::look(file, &mut findings);
    let running = running(&mut setup.views, &mut findings);
    let mut voted = tiebreaker::resources();
    voted.retain(|voted| running.iter().all(|status| status.name != voted.name));
    host::look(&running, &mut findings);
    lvm::look(&setup.views, &running, &mut findings);
    resources::look(&setup.views, &running, &voted, &mut findings);
    cluster::look(&setup, &voted, &mut findings);
    let running = [running, voted].concat();
    peers::look(&setup.views, &running, &mut findings);
    causes::look(&setup.views, &running, &mut findings);
    tuning::look(&setup.views, &mut findings);
    if !args.no_ssh {
        compare::look(&setup, &mut findings);
    }
    if args.record {
        record::Record::write(&findings)
            .map_err(|why| Failure::new(EXIT_USAGE, format!("palisade doctor: {why:#}.")))?;
    }
    print(&if args.json { report::json(&findings) } else { report::text(&findings) });
    Ok(report::status(&findings))
}

/// What both engines say. An engine that does not answer is a finding, and its resource is not examined further.
fn running(views: &mut Vec<HostView>, findings: &mut Vec<Finding>) -> Vec<ResourceStatus> {
    let (states, silent) = super::engines::survey(STATUS_TIMEOUT).unwrap_or_else(|error| {
        let text = format!("cannot read resource status: {error}.");
        let remedy = "journalctl -b -u 'palisaded@*'   # shows why the engine is not responding";
        findings.push(Finding::error("engine", "", text).remedy(remedy));
        Default::default()
    });
    views.retain(|view| !silent.contains_key(&view.resource));
    findings.extend(silent.into_values().map(resources::finding));
    states
}
