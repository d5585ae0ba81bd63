//! The tables of `palisade status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use palisade_control::render::plain;
use palisade_inspect::problem::{INTERRUPTED, Level};
use palisade_inspect::scrub::Summary;
use palisade_inspect::status::forecast::Risk;
use palisade_inspect::status::volume::{State, Volume};
use palisade_inspect::status::{Health, Node, Status};
use palisade_node::backup::record;
use palisade_os::clock::unix_seconds;
use palisade_os::human;
use palisade_ui::text::{listed, moment, table};

use crate::commands::service::list;

/// With these, three nodes fit on one screen.
const VOLUMES_MAX: usize = 12;
const BACKUPS_MAX: usize = 4;
const LAGS_MAX: usize = 4;
const NOTES_MAX: usize = 8;
const RESUME: &str = "To resume: ";

pub fn of(status: &Status, all: bool) -> String {
    let mut parts = vec![summary(status), nodes(&status.nodes)];
    if !status.services.is_empty() {
        parts.push(list::text("SERVICE", status.services.clone()));
    }
    if !status.volumes.is_empty() {
        parts.push(volumes(&status.volumes, if all { usize::MAX } else { VOLUMES_MAX }));
    }
    parts.extend(lags(&status.volumes, if all { usize::MAX } else { LAGS_MAX }));
    parts.extend(backups(&status.volumes, if all { usize::MAX } else { BACKUPS_MAX }));
    let notes = notes(status);
    // An interrupted command causes many of the other notes.
    let is_shown = |(at, note): &(usize, &String)| all || *at < NOTES_MAX || note.starts_with(RESUME);
    let shown = Vec::from_iter(notes.iter().enumerate().filter(is_shown));
    let mut lines: String = shown.iter().map(|(_, note)| format!("{}\n", plain(note))).collect();
    if notes.len() > shown.len() {
        lines += &format!("… and {} more; see 'palisade status --all'\n", notes.len() - shown.len());
    }
    parts.extend(Some(lines).filter(|lines| !lines.is_empty()));
    parts.join("\n")
}

/// The first line, which is all that a monitor shows.
fn summary(status: &Status) -> String {
    let word = match status.health {
        Health::Ok => "OK",
        Health::Warning => "WARNING",
        Health::Critical => "CRITICAL",
        Health::Unknown => return "UNKNOWN: this node has no volumes and is in no cluster\n".to_owned(),
    };
    let up = status.nodes.iter().filter(|node| node.state == "up" || node.health == Health::Ok).count();
    let running = status.services.iter().filter(|service| service.state == "running").count();
    let whole =
        status.volumes.iter().filter(|volume| volume.is_whole() && volume.cannot_lose.is_empty()).count();
    let counts = [
        (up, status.nodes.len(), "nodes up"),
        (running, status.services.len(), "services running"),
        (whole, status.volumes.len(), "volumes redundant"),
    ];
    let counts = counts
        .into_iter()
        .filter(|(_, all, _)| *all > 0)
        .map(|(good, all, what)| format!("{good} of {all} {what}"));
    let cause =
        cause(status).filter(|_| status.health != Health::Ok).map(|cause| format!("; {}", plain(&cause)));
    format!("{word}: {}{}\n", listed(counts), cause.unwrap_or_default())
}

/// What most needs attention: an outage, then a node that is missing, then whatever the notes begin with.
fn cause(status: &Status) -> Option<String> {
    let outage = status.risks.first().filter(|risk| risk.without.is_none()).map(ToString::to_string);
    let volume = status.volumes.iter().find(|volume| volume.health == Health::Critical);
    let node = status.nodes.iter().find(|node| node.health != Health::Ok && node.state != "up");
    let changing = status.services.iter().find(|service| matches!(&*service.state, "starting" | "stopping"));
    outage
        .or_else(|| volume.map(|volume| format!("{}: {}", volume.name, volume.state)))
        .or_else(|| node.map(|node| format!("{}: {}", node.name, node.state)))
        .or_else(|| changing.map(|service| format!("{}: {}", service.name, service.state)))
        .or_else(|| notes(status).into_iter().next())
}

/// The services that have the same risk share a line.
fn risks(status: &Status) -> impl Iterator<Item = String> {
    let mut lines: Vec<(&Risk, Vec<&str>)> = Vec::new();
    for risk in status.risks.iter().filter(|risk| status.obstacle.as_ref() != Some(&risk.cause)) {
        match lines.iter_mut().find(|(first, _)| first.without == risk.without && first.cause == risk.cause) {
            Some((_, names)) => names.push(&risk.service),
            None => lines.push((risk, vec![&risk.service])),
        }
    }
    lines.into_iter().map(|(risk, names)| Risk { service: some(&names), ..risk.clone() }.to_string())
}

pub(super) fn nodes(nodes: &[Node]) -> String {
    table(["NODE", "STATE", "VERSION", "POOLS"], nodes.iter().map(node))
}

fn node(node: &Node) -> [String; 4] {
    let old = if node.old_engines.is_empty() { "" } else { " (old engines)" };
    let version = node.version.as_ref().map_or_else(|| "-".to_owned(), |version| format!("{version}{old}"));
    let pools = node
        .pools
        .iter()
        .map(|pool| format!("{} {} % of {}", pool.name, pool.percent_used(), human::size(pool.size)));
    [node.name.clone(), node.state.to_owned(), version, or_dash(listed(pools))]
}

fn or_dash(cell: String) -> String {
    if cell.is_empty() { "-".to_owned() } else { cell }
}

pub(super) fn volumes(volumes: &[Volume], limit: usize) -> String {
    let mut sorted: Vec<&Volume> = volumes.iter().collect();
    sorted.sort_by_key(|volume| std::cmp::Reverse(volume.health));
    let urgency = |scrub: &&Summary| (scrub.undecided == 0, scrub.repaired.is_empty(), scrub.verified);
    let row = |volume: &&Volume| {
        let survives = match &volume.cannot_lose[..] {
            _ if !matches!(volume.state, State::Ok | State::Degraded) => "-".to_owned(),
            [] => "any node".to_owned(),
            needed => format!("not {}", needed.join(",")),
        };
        [
            volume.name.clone(),
            or_dash(volume.size.map_or_default(human::size)),
            volume.state.to_string(),
            or_dash(volume.in_use_on.join(",")),
            volume.redundancy(),
            if volume.guaranteed { "yes" } else { "no" }.to_owned(),
            survives,
            // The volume number that needs attention first.
            or_dash(volume.scrubs.iter().min_by_key(urgency).map_or_default(ToString::to_string)),
        ]
    };
    let head = ["VOLUME", "SIZE", "STATE", "IN USE ON", "COPIES", "GUARANTEE", "SURVIVES LOSS OF", "SCRUB"];
    let rows = sorted.iter().take(limit).map(row);
    let mut text = if volumes.iter().flat_map(|volume| &volume.scrubs).any(Summary::has_news) {
        table(head, rows)
    } else {
        table(without_last(head), rows.map(without_last))
    };
    let mut rest: BTreeMap<String, usize> = BTreeMap::new();
    sorted.iter().skip(limit).for_each(|volume| *rest.entry(volume.state.to_string()).or_default() += 1);
    if !rest.is_empty() {
        let counts = listed(rest.iter().map(|(state, count)| format!("{count} {state}")));
        text += &format!("… and {counts}; see 'palisade status --all'\n");
    }
    text
}

fn without_last<T>([cells @ .., _]: [T; 8]) -> [T; 7] {
    cells
}

/// The asynchronous replicas, the most delayed first.
pub(super) fn lags(volumes: &[Volume], limit: usize) -> Option<String> {
    // In a split brain, each site has data of its own.
    let volumes = volumes.iter().filter(|volume| volume.state != State::SplitBrain);
    let members = volumes.flat_map(|volume| volume.members.iter().map(move |member| (volume, member)));
    let mut lags: Vec<_> =
        members.filter_map(|(volume, member)| Some((&volume.name, member, member.lag?))).collect();
    lags.sort_by_key(|(.., lag)| std::cmp::Reverse(lag.seconds.unwrap_or(u64::MAX)));
    let rows = lags.iter().take(limit).map(|(name, member, lag)| {
        let seconds = lag.seconds.map(|seconds| human::duration(Duration::from_secs(seconds)));
        let [seconds, bytes] =
            [seconds, lag.bytes.map(human::size)].map(|cell| cell.unwrap_or("unknown".to_owned()));
        [(*name).clone(), member.node.clone(), member.disk.clone(), seconds, bytes]
    });
    let mut text = table(["ASYNC REPLICA OF", "NODE", "DISK", "LAG", "MISSING"], rows);
    if lags.len() > limit {
        text += &format!("… and {} more; see 'palisade status --all'\n", lags.len() - limit);
    }
    (!lags.is_empty()).then_some(text)
}

/// The oldest first.
pub(super) fn backups(volumes: &[Volume], limit: usize) -> Option<String> {
    let mut backups: Vec<_> =
        volumes.iter().filter_map(|volume| Some((&volume.name, volume.backup.as_ref()?))).collect();
    backups.sort_by_key(|(_, backup)| backup.last_success);
    let seconds = |seconds| human::duration(Duration::from_secs(seconds));
    let row = |(name, backup): &(&String, &record::Summary)| {
        let ago = |time: u64| format!("{} ago", seconds(unix_seconds().saturating_sub(time)));
        let note = if backup.proven { "" } else { ", unproven" };
        let last = backup.last_success.map_or_else(|| "none".to_owned(), |time| ago(time) + note);
        [(*name).clone(), last, or_dash(backup.interval.map_or_default(seconds)), backup.repository.clone()]
    };
    let mut text =
        table(["BACKUP OF", "LAST GOOD", "EVERY", "REPOSITORY"], backups.iter().take(limit).map(row));
    if backups.len() > limit {
        text += &format!("… and {} newer; see 'palisade status --all'\n", backups.len() - limit);
    }
    (!backups.is_empty()).then_some(text)
}

/// What the tables do not show, one line each. The same problem of many volumes is one line.
fn notes(status: &Status) -> Vec<String> {
    let mut lines =
        Vec::from_iter(status.obstacle.iter().map(|why| format!("Services cannot fail over safely: {why}")));
    lines.extend(risks(status));
    for node in status.nodes.iter().filter(|node| node.health != Health::Ok) {
        lines.extend(node.error.iter().map(|why| format!("{}: {why}", node.name)));
        lines.extend(node.problems.iter().map(|problem| format!("{}: {}", node.name, problem.text)));
    }
    for service in status.services.iter().filter(|one| one.state == "running" && !one.failed.is_empty()) {
        lines.push(format!(
            "{0}: has failed or is not ready on {1}; see 'crm_mon -1f', then run 'palisade service {2} {0}'",
            service.name,
            listed(&service.failed),
            if service.failed_starts.is_empty() { "start" } else { "drill" }
        ));
    }
    // A link that is down is reported from both ends, and the table of nodes has the cause.
    let absent: Vec<String> = status
        .nodes
        .iter()
        .filter(|node| matches!(node.state, "down" | "left"))
        .map(|node| format!(":{}", node.name))
        .collect();
    let mut problems: Vec<(_, Vec<&str>)> = Vec::new();
    let mut found = Vec::from_iter(
        status.volumes.iter().flat_map(|volume| volume.problems.iter().map(move |one| (volume, one))),
    );
    // The first line ends with the first of them.
    found.sort_by_key(|(_, one)| std::cmp::Reverse(one.problem.level));
    for (volume, one) in found {
        let is_shown =
            one.problem.level < Level::Bad && absent.iter().any(|node| one.problem.about.ends_with(node));
        if one.problem.level < Level::Weak || is_shown {
            continue;
        }
        let key = (one.node.as_str(), one.problem.short.as_str());
        match problems.iter_mut().find(|(known, _)| *known == key) {
            Some((_, names)) => names.push(&volume.name),
            None => problems.push((key, vec![&volume.name])),
        }
    }
    lines.extend(problems.iter().map(|((node, short), names)| format!("{node}: {}: {short}", some(names))));
    let of_volumes = status.volumes.iter().flat_map(|volume| &volume.problems).map(|one| &one.problem);
    let all = status.nodes.iter().flat_map(|node| &node.problems).chain(of_volumes);
    let commands =
        all.filter(|problem| problem.short == INTERRUPTED).filter_map(|problem| problem.remedy.first());
    lines.extend(commands.collect::<BTreeSet<_>>().into_iter().map(|command| format!("{RESUME}{command}")));
    if !problems.is_empty() {
        lines.push(
            "Run 'palisade explain' and 'palisade doctor' on that node for the cause and the fix.".to_owned(),
        );
    }
    let mut pending: BTreeMap<_, (u64, Vec<&str>)> = BTreeMap::new();
    for change in &status.pending {
        pending
            .entry((change.node.as_str(), change.error.as_deref()))
            .or_insert((change.since, Vec::new()))
            .1
            .push(&change.change);
    }
    lines.extend(pending.iter().map(|((node, error), (since, changes))| {
        let is_removed = status.nodes.iter().all(|known| known.name != *node);
        let end = match error {
            Some(why) => format!("; failed: {why}"),
            None if is_removed => format!("; if it will not return, run 'palisade node forget {node}'"),
            None => String::new(),
        };
        format!("{node}: pending since {}: {}{end}", moment(*since).unwrap_or_default(), some(changes))
    }));
    for (volume, resync) in
        status.volumes.iter().flat_map(|volume| volume.resyncs.iter().map(move |one| (volume, one)))
    {
        let left = resync
            .seconds_left
            .map(|left| format!(", {} left", human::duration(std::time::Duration::from_secs(left))));
        lines.push(format!(
            "{}: resync from {} to {}: {} %{}",
            volume.name,
            resync.from,
            resync.to,
            resync.percent,
            left.unwrap_or_default()
        ));
    }
    if !status.unconverted.is_empty() {
        let names = some(&status.unconverted.iter().map(String::as_str).collect::<Vec<_>>());
        lines.push(format!(
            "{names}: the packaged agents miss some faults; see 'palisade service convert --help'"
        ));
    }
    if status.nodes.iter().any(|node| !node.old_engines.is_empty()) {
        lines.push("Some engines are older than the installed version; run 'palisade upgrade'.".to_owned());
    }
    lines
}

/// The first few of a list.
fn some(items: &[&str]) -> String {
    match items.split_at_checked(3) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", listed(first), rest.len()),
        _ => listed(items),
    }
}
