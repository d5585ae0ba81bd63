//! `palisade volume scrub`.

mod show;

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use palisade_commands::scrub;
use palisade_control::ResourceStatus;
use palisade_os::human;
use palisade_ui::{outln, print};

use crate::outcome::exit_status;

const INTERVAL_MAX: u64 = 366 * 86_400;

/// Compare the replicas, and repair a copy that has gone bad
///
/// A scrub reads every replica while the volume stays in use. It overwrites a copy only if a majority of the replicas, or the
/// digest recorded by an earlier scrub, shows which one is right. By default each volume is scrubbed once a week. The commands
/// work on any node that runs the resource, and accept RESOURCE/VOLUME for a single volume.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Start a scrub now
    Start {
        /// Name of the resource or volume
        resource: String,
        /// Wait until it finishes; fail if it is interrupted or leaves a difference undecided
        #[arg(long)]
        wait: bool,
    },
    /// Show the progress and the results, and the files in undecided differences
    Show {
        /// Show this resource only
        resource: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Abort the running scrub; the next scheduled one starts a whole interval later
    Stop {
        /// Name of the resource or volume
        resource: String,
    },
    /// Set the time between scrubs, or turn the schedule off
    Schedule {
        /// Name of the resource or volume
        resource: String,
        /// Hours, days or weeks, such as 12h, 30d or 2w; or 'off'
        interval: String,
    },
    /// Settle the undecided differences by naming the node that has the right data
    ///
    /// Its copy of each undecided chunk overwrites those of the other replicas. This cannot be undone.
    Resolve {
        /// Name of the resource or volume
        resource: String,
        /// The node whose copy is right
        #[arg(long, value_name = "NODE")]
        keep: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a command, and returns its exit status.
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Start { resource, wait } => start(resource, *wait),
        Command::Show { resource, json } => show::run(resource.as_deref(), *json),
        Command::Stop { resource } => scrub::stop(resource),
        Command::Schedule { resource, interval } => schedule(resource, interval),
        Command::Resolve { resource, keep, yes } => {
            scrub::resolve(resource, keep, *yes).and_then(|state| conclude(resource, &state))
        }
    };
    exit_status("volume scrub", result)
}

fn start(target: &str, waits: bool) -> Result<()> {
    if let Some(state) = scrub::start(target, waits)? {
        return conclude(target, &state);
    }
    outln!("Scrubbing {target}; see 'palisade volume scrub show {target}'.");
    Ok(())
}

fn conclude(target: &str, state: &ResourceStatus) -> Result<()> {
    print(&show::text(state));
    if scrub::scrubs(state).any(|(_, scrub)| scrub.progress.undecided_bytes() > 0) {
        bail!("{target}: some differences are undecided");
    }
    Ok(())
}

fn schedule(target: &str, interval: &str) -> Result<()> {
    let seconds = parse_interval(interval)?;
    scrub::schedule(target, seconds)?;
    print(&match seconds {
        0 => format!("{target} is no longer scrubbed on a schedule.\n"),
        _ => format!("{target} is scrubbed every {}.\n", human::duration(Duration::from_secs(seconds))),
    });
    Ok(())
}

/// Seconds; 0 for `off`.
fn parse_interval(text: &str) -> Result<u64> {
    if text == "off" {
        return Ok(0);
    }
    let units = [('h', 3600), ('d', 86_400), ('w', 7 * 86_400)];
    let seconds = |(unit, seconds)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds);
    let seconds = units.into_iter().find_map(seconds).filter(|seconds| (1..=INTERVAL_MAX).contains(seconds));
    seconds.ok_or_else(|| {
        anyhow!(
            "invalid interval '{}'; use 1h to 366d, such as 12h, 30d or 2w, or 'off'",
            text.escape_debug()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_needs_a_unit_and_has_bounds() {
        let valid = ["off", "1h", "30d", "2w", "366d"].map(|text| parse_interval(text).unwrap());
        assert_eq!(valid, [0, 3600, 2_592_000, 1_209_600, INTERVAL_MAX]);
        for text in ["", "7", "0d", "367d", "-1d", "1.5d", "d", "weekly", "99999999999999999w"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }
}
