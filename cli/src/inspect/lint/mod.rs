//! `palisade lint`: reads configurations and says what is wrong or dangerous in them. It changes nothing.
//! The rules are `palisade_conf::lint`'s; here are the command line, what the rules ask
//! about this host, and the output.

pub mod lvm;
mod output;
mod system;

use std::io::IsTerminal;

use clap::{Parser, ValueEnum};
use palisade_conf::FileSource;
use palisade_conf::lint::{Facts, NoFacts, RULES, Report, Rule, Severity, lint};

use crate::output::{Failure, print, suggestion};
use system::Here;

/// Exit statuses: errors were found; warnings were found and are denied; the check itself failed.
const EXIT_WARNINGS: i32 = 1;
const EXIT_ERRORS: i32 = 2;
const EXIT_USAGE: i32 = crate::EXIT_USAGE;

/// Say what is wrong or dangerous in a configuration
#[derive(Debug, Parser)]
#[command(
    name = "lint",
    after_help = "Exit status: 0 nothing to correct, 1 warnings and --deny warnings, 2 errors, 20 the check \
                  could not be made."
)]
pub struct Args {
    /// Files to check; the configuration drbdadm reads if none is given, - for standard input
    #[arg(value_hint = clap::ValueHint::FilePath)]
    files: Vec<String>,
    /// Leave a rule out
    #[arg(long, value_name = "RULE")]
    allow: Vec<String>,
    /// Exit with 1 if there are warnings and no errors
    #[arg(long, value_name = "WHAT")]
    deny: Option<Deny>,
    /// Print the findings as JSON
    #[arg(long)]
    json: bool,
    /// Judge the text only, not this host's files, disks, addresses and links
    #[arg(long)]
    elsewhere: bool,
    /// Print the rules and why each matters
    #[arg(long)]
    list_rules: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Deny {
    /// Warnings, and advice stays free
    Warnings,
}

/// Runs the check; prints and gives the exit status.
pub fn run(args: &Args) -> i32 {
    check(args).unwrap_or_else(|failure| failure.report())
}

/// The findings about one file, with this host's files, disks, addresses and links in mind.
pub fn of_this_host(file: &str) -> Report {
    lint(file, &FileSource, &Here::new())
}

fn check(args: &Args) -> Result<i32, Failure> {
    for name in &args.allow {
        if !RULES.iter().any(|rule| rule.name == name) {
            let hint = suggestion(name, RULES.iter().map(|rule| rule.name));
            let text = format!("palisade lint: there is no rule '{name}'.{hint} --list-rules names all.");
            return Err(Failure::new(EXIT_USAGE, text));
        }
    }
    if args.list_rules {
        print(&if args.json { output::rules_json() } else { output::rules() });
        return Ok(0);
    }
    let files = if args.files.is_empty() {
        let file = palisade_conf::default_file("/etc", &FileSource).ok_or_else(|| {
            Failure::new(EXIT_USAGE, "palisade lint: there is no /etc/drbd.conf; name the file to check.")
        })?;
        vec![file]
    } else {
        args.files.clone()
    };
    let here = Here::new();
    let facts: &dyn Facts = if args.elsewhere { &NoFacts } else { &here };
    let mut reports = Vec::new();
    for file in &files {
        let mut report = lint(file, &FileSource, facts);
        report.findings.retain(|found| !args.allow.iter().any(|name| name == found.rule.name));
        reports.push(report);
    }
    print(&if args.json { output::json(&reports) } else { output::text(&reports, colours()) });
    Ok(status(&reports, args.deny.is_some()))
}

fn status(reports: &[Report], deny_warnings: bool) -> i32 {
    let worst = reports.iter().flat_map(|report| &report.findings).map(|found| found.rule.severity).max();
    match worst {
        Some(Severity::Error) => EXIT_ERRORS,
        Some(Severity::Warning) if deny_warnings => EXIT_WARNINGS,
        _ => 0,
    }
}

fn colours() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Names of the rules, for help and completions.
pub fn rule_names() -> impl Iterator<Item = &'static Rule> {
    RULES.iter().copied()
}
