//! `palisade explain`: why a resource does not serve, is not current, not connected, or stands.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use palisade_control::{ResourceStatus, Role, render::plain, running_resources, tiebreaker};
use serde::Serialize;

use crate::inspect::engines::{Answer, Engines, of_kernel};
use crate::inspect::guarantee::{self, Missing};
use crate::inspect::trouble::{self, Trouble};

/// An engine answers at once, unless it hangs or the machine is very busy.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Says in sentences what is wrong with resources, why, and which commands end it
///
/// It ends with 0 if nothing is wrong, with 1 if something is, and with 10 if the resource does not run here.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The resource; all, if not given
    resource: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// As drbdadm says that it knows no such resource.
const EXIT_UNKNOWN: i32 = 10;

#[derive(Serialize)]
struct Explained {
    name: String,
    role: Role,
    troubles: Vec<Trouble>,
    /// The roster of every volume is in force.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    guaranteed: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unguaranteed: Vec<Missing>,
    #[serde(skip)]
    runs: bool,
}

/// Runs the command; prints, and gives the exit status. `configured` are the resources that this host is to have, or why
/// that is not known. `interrupted` are the troubles made by [`trouble::interrupted`].
#[must_use]
pub fn run(args: &Args, configured: Result<Vec<String>, String>, interrupted: Vec<Trouble>) -> i32 {
    let configured = configured.unwrap_or_else(|why| {
        eprintln!("palisade explain: it is not known what is to run here: {why}");
        Vec::new()
    });
    let explained = match explain(args.resource.as_deref(), &configured, interrupted) {
        Ok(explained) => explained,
        Err(why) => {
            eprintln!("palisade explain: {why}.");
            return 1;
        }
    };
    if let Some(name) = args.resource.as_ref().filter(|_| explained.is_empty()) {
        eprintln!("palisade explain: '{name}' does not run here, and is not configured for this host.");
        return EXIT_UNKNOWN;
    }
    if args.json {
        // Texts only: this cannot fail.
        println!("{}", serde_json::to_string_pretty(&explained).unwrap_or_default());
    } else {
        explained.iter().for_each(|one| print!("{}", text(one)));
    }
    if args.resource.is_some() && explained.iter().all(|one| !one.runs) {
        return EXIT_UNKNOWN;
    }
    i32::from(explained.iter().any(|one| !one.troubles.is_empty()))
}

fn explain(
    wanted: Option<&str>,
    configured: &[String],
    interrupted: Vec<Trouble>,
) -> Result<Vec<Explained>, String> {
    let runs = |status: &ResourceStatus| Explained {
        name: status.name.clone(),
        role: status.role,
        troubles: trouble::of(status),
        guaranteed: status.is_guaranteed(),
        unguaranteed: guarantee::missing(status),
        runs: true,
    };
    let broken = |name: &str, trouble, runs| Explained {
        name: name.to_owned(),
        role: Role::Unknown,
        troubles: vec![trouble],
        guaranteed: false,
        unguaranteed: Vec::new(),
        runs,
    };
    let is_wanted = |name: &str| wanted.is_none_or(|wanted| wanted == name);
    let of_kernel = of_kernel(wanted, ANSWER_MAX)?;
    let mut explained: Vec<Explained> = of_kernel.iter().map(runs).collect();

    let engines = Engines::new(ANSWER_MAX);
    let with_engine = running_resources().map_err(|e| format!("the engines cannot be listed: {e}"))?;
    let mut names: BTreeSet<String> = with_engine.into_iter().chain(configured.iter().cloned()).collect();
    names.retain(|name| is_wanted(name) && !of_kernel.iter().any(|known| known.name == *name));
    let voted = tiebreaker::resources();
    for (name, answer) in engines.answers(names) {
        explained.push(match answer {
            Answer::Runs(status) => runs(&status),
            Answer::Silent(trouble) => broken(&name, trouble, true),
            Answer::None => {
                if let Some(status) = voted.iter().find(|status| status.name == name) {
                    explained.push(Explained { troubles: trouble::of_tiebreaker(status), ..runs(status) });
                    continue;
                }
                let died = engines.has_died(&name);
                // What was never to run here, and has ended meanwhile, is no trouble.
                if !died && !configured.contains(&name) {
                    continue;
                }
                broken(&name, trouble::down(&name, died), false)
            }
            Answer::Denied(error) => return Err(error.to_string()),
        });
    }
    for trouble in interrupted.into_iter().filter(|trouble| is_wanted(&trouble.about)) {
        match explained.iter_mut().find(|one| one.name == trouble.about) {
            Some(one) => one.troubles.insert(0, trouble),
            // The command may not have come as far as the configuration.
            None => explained.push(broken(&trouble.about.clone(), trouble, false)),
        }
    }
    explained.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(explained)
}

fn text(one: &Explained) -> String {
    let Explained { name, role, troubles, .. } = one;
    let mut text = String::new();
    if troubles.is_empty() {
        let guarantee = if one.guaranteed { " It has the guarantee." } else { "" };
        text = format!("{name}: it is {role}, connected to all its nodes, and current.{guarantee}\n");
    }
    for trouble in troubles {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let lasts = trouble.since.map(|since| now.saturating_sub(Duration::from_secs(since)));
        let lasts = lasts.map_or_else(String::new, |lasts| format!(" (for {})", trouble::time(lasts)));
        text += &format!("{}: {}{lasts}\n", plain(&trouble.about), plain(&trouble.text));
        trouble.remedy.iter().for_each(|line| text += &format!("    {}\n", plain(line)));
    }
    for missing in &one.unguaranteed {
        text += &format!("{}: {}\n", plain(&missing.about), plain(&missing.text));
    }
    text
}
