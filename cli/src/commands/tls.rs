//! `palisade cluster tls`.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use palisade_commands::tls::issue;
use palisade_commands::tls::show::reports;
use palisade_tls::check::Report;
use palisade_tls::date;
use palisade_ui::print;

use super::json;
use crate::outcome;

/// Create, renew and inspect certificates for encrypted connections ('tls yes')
///
/// The files are installed where tlshd, the kernel's TLS handshake daemon, reads them, so they also work on nodes that
/// run the DRBD kernel module.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Init(issue::Init),
    Renew(issue::Renew),
    Show(Show),
}

/// Runs a command; prints, and gives the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Init(args) => issue::init(args),
        Command::Renew(args) => issue::renew(args),
        Command::Show(args) => show(args),
    };
    outcome::exit_status("cluster tls", result)
}

/// Show this node's certificates, their expiry dates and any problems
///
/// Exits with status 1 if encrypted connections cannot be established.
#[derive(Debug, clap::Args)]
struct Show {
    /// Query all nodes in drbd.conf over ssh, as root
    #[arg(long)]
    ssh: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn show(args: &Show) -> Result<()> {
    let (reports, mut reasons) = reports(args.ssh)?;
    if args.json {
        print(&json(&BTreeMap::from_iter(reports.iter().cloned()))?);
    } else {
        reports.iter().for_each(|(node, report)| print(&text(node, report)));
    }
    for (node, report) in &reports {
        for trouble in report.troubles.iter().filter(|trouble| trouble.is_error) {
            reasons.push(anyhow!("{node}: {}", trouble.text));
            if !trouble.text.contains(&trouble.mend) {
                reasons.push(anyhow!("{node}: to fix it: {}", trouble.mend));
            }
        }
    }
    reasons.check()
}

/// Errors are told at the end, by whoever runs the command.
fn text(node: &str, report: &Report) -> String {
    let mut text = String::new();
    for used in &report.used {
        let told = &used.told;
        let (names, until) = (told.names.join(", "), date(told.ends));
        let what = if told.is_authority {
            format!("CA certificate '{names}'")
        } else {
            format!("certificate for {names}")
        };
        text += &format!("{node}: {what} is valid until {until} ({})\n", used.at);
    }
    for trouble in report.troubles.iter().filter(|trouble| !trouble.is_error) {
        text += &format!("{node}: {}\n", trouble.text);
        if !trouble.mend.is_empty() {
            text += &format!("    {}\n", trouble.mend);
        }
    }
    text
}
