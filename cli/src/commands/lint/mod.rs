//! `palisade config lint`.

mod output;

use std::io::IsTerminal;

use clap::{Parser, ValueEnum};
use palisade_conf::FileSource;
use palisade_conf::lint::{Facts, NoFacts, RULES, Report, Severity, lint};
use palisade_inspect::lint::system::HostFacts;
use palisade_ui::text::suggestion;
use palisade_ui::{EXIT_USAGE, Failure, print};

/// Exit statuses: errors were found; warnings were found and are denied.
const EXIT_WARNINGS: i32 = 1;
const EXIT_ERRORS: i32 = 2;

/// Check a configuration for errors and risky settings
#[derive(Debug, Parser)]
#[command(
    name = "lint",
    after_help = "Exit status: 0 no problems, 1 warnings (with --deny warnings), 2 errors, 20 the check \
         could not be run."
)]
pub struct Args {
    /// Files to check, or - for standard input (default: the configuration drbdadm uses)
    #[arg(value_hint = clap::ValueHint::FilePath)]
    files: Vec<String>,
    /// Disable a rule
    #[arg(long, value_name = "RULE")]
    allow: Vec<String>,
    /// Exit with status 1 if there are warnings and no errors
    #[arg(long, value_name = "WHAT")]
    deny: Option<Deny>,
    /// Print the findings as JSON
    #[arg(long)]
    json: bool,
    /// Check only the configuration text, not this host's files, disks, addresses and links
    #[arg(long)]
    elsewhere: bool,
    /// List the rules and the reason for each
    #[arg(long)]
    list_rules: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Deny {
    /// Fail on warnings, but not on advice
    Warnings,
}

/// Runs the check; prints and gives the exit status.
pub fn run(args: &Args) -> i32 {
    check(args).unwrap_or_else(|failure| failure.report())
}

fn check(args: &Args) -> Result<i32, Failure> {
    for name in &args.allow {
        if !RULES.iter().any(|rule| rule.name == name) {
            let hint = suggestion(name, RULES.iter().map(|rule| rule.name));
            let text = format!(
                "palisade config lint: unknown rule '{name}'.{hint} Use --list-rules to list all rules."
            );
            return Err(Failure::new(EXIT_USAGE, text));
        }
    }
    if args.list_rules {
        print(&if args.json { output::rules_json() } else { output::rules() });
        return Ok(0);
    }
    let files = if args.files.is_empty() {
        let file = palisade_conf::default_file("/etc", &FileSource).ok_or_else(|| {
            Failure::new(
                EXIT_USAGE,
                "palisade config lint: /etc/drbd.conf not found; specify a file to check.",
            )
        })?;
        vec![file]
    } else {
        args.files.clone()
    };
    let here = HostFacts::load();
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
