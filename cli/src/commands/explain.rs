//! `palisade explain`.

use std::time::Duration;

use palisade_control::render::plain;
use palisade_inspect::explain::{self, Explained};
use palisade_inspect::problem::healthy_disk;
use palisade_inspect::status::service::Row;
use palisade_os::clock::unix_time;
use palisade_os::error::report;
use palisade_os::human;
use palisade_ui::{errln, outln, print};

/// Explain why a service or a volume has a problem, and how to fix it
///
/// Run it on the node that 'palisade status' names.
///
/// Exit status: 0 no problems, 1 problems found, 10 the resource is not running on this node.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Service or resource to explain (default: all)
    resource: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// As drbdadm says that it knows no such resource.
const EXIT_UNKNOWN: i32 = 10;

/// Runs the command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    let explained = match explain::run(args.resource.as_deref()) {
        Ok(explained) => explained,
        Err(why) => {
            errln!("palisade explain: {}.", report(&*why));
            return 1;
        }
    };
    if let Some(name) = args.resource.as_ref().filter(|_| explained.is_empty()) {
        errln!("palisade explain: '{name}' is neither running nor configured on this node.");
        return EXIT_UNKNOWN;
    }
    if args.json {
        // Texts only: this cannot fail.
        outln!("{}", serde_json::to_string_pretty(&explained).unwrap_or_default());
    } else {
        explained.iter().for_each(|one| print(&text(one)));
    }
    if args.resource.is_some() && explained.iter().all(|one| !one.runs) {
        return EXIT_UNKNOWN;
    }
    i32::from(explained.iter().any(|one| !one.problems.is_empty()))
}

fn text(one: &Explained) -> String {
    let Explained { name, role, problems, .. } = one;
    let mut text = String::new();
    if let Some(Row { state, node, .. }) = &one.service {
        let end = if problems.is_empty() && node.is_some() {
            ", and would survive the loss of any node"
        } else {
            ""
        };
        let state = node
            .as_ref()
            .map_or_else(|| format!("in the state '{state}'"), |node| format!("running on {node}"));
        text = format!("{name}: The service is {state}{end}.\n");
    }
    if let Some(state) = one.state.as_ref().filter(|_| problems.is_empty()) {
        let guarantee = if one.guaranteed { " The resource has the guarantee." } else { "" };
        text += &format!("{name}: {role}, connected to all peers, and {}.{guarantee}\n", healthy_disk(state));
    }
    for problem in problems {
        let now = unix_time();
        let lasts = problem.since.map(|since| now.saturating_sub(Duration::from_secs(since)));
        let lasts = lasts.map_or_else(String::new, |lasts| format!(" (for {})", human::duration(lasts)));
        text += &format!("{}: {}{lasts}\n", plain(&problem.about), plain(&problem.text));
        problem.remedy.iter().for_each(|line| text += &format!("    {}\n", plain(line)));
    }
    if let Some(caveat) = one.caveat.as_ref().filter(|_| problems.is_empty()) {
        text += &format!("{name}: {caveat}\n");
    }
    for missing in &one.unguaranteed {
        text += &format!("{}: {}\n", plain(&missing.about), plain(&missing.text));
    }
    text
}
