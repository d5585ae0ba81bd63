//! `palisade cluster tls show`.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use clap::Args as ClapArgs;
use palisade_tls::check::Report;
use palisade_tls::date;

use super::issue::configured;
use crate::config::is_local;
use crate::errors::Errors;
use crate::node::message::Task;
use crate::node::tls::files;
use crate::remote::nodes::Nodes;
use crate::remote::operation;

/// Show this node's certificates, their expiry dates and any problems
///
/// Exits with status 1 if encrypted connections cannot be established.
#[derive(Debug, ClapArgs)]
pub struct Args {
    /// Query all nodes in drbd.conf over ssh, as root
    #[arg(long)]
    ssh: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let known = configured()?;
    let own = palisade_os::hostname();
    let own = known.keys().find(|name| is_local(name)).cloned().unwrap_or(own);
    let (reports, mut reasons) = if args.ssh {
        let all: BTreeSet<String> = known.into_keys().chain([own]).collect();
        let (nodes, reasons) = Nodes::reach(&all, &operation::Holder::new("tls").of(&[]));
        (nodes.each(|node| Some(Task::TlsShow { name: node.name.clone() }))?, reasons)
    } else {
        (vec![(own.clone(), files::report(&own))], Errors::default())
    };
    if args.json {
        let text = serde_json::to_string_pretty(
            &reports.iter().cloned().collect::<std::collections::BTreeMap<_, _>>(),
        );
        println!("{}", text?);
    } else {
        reports.iter().for_each(|(node, report)| print!("{}", text(node, report)));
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
