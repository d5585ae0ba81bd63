//! `palisade volume set`.

use anyhow::{Result, anyhow, bail};
use palisade_conf::options::{self, Class};
use palisade_control::{ResourceStatus, Role};
use palisade_inspect::lint::edits::Finding;
use palisade_node::example::volume::Volume;
use palisade_node::message::{Change, Task};
use palisade_node::options::{Setting, is_tuning};
use palisade_node::service::handover;
use palisade_node::state::{all_up_to_date, is_connected, is_up_to_date};
use palisade_remote::nodes;
use palisade_remote::view::{View, lock_holder};
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::edit::{self, Edit};

use super::{CONNECT_TIMEOUT, wait};

/// Change options of a volume on all its nodes
///
/// Checks the result with 'palisade config lint' first, and keeps the comments and layout of the file. If a node rejects the
/// change, it is rolled back. A node that is down gets it when it returns.
#[derive(Debug, clap::Args)]
#[command(after_help = "See 'man palisade-drbd.conf' for the options.")]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// An option and its value, such as tls=yes or c-max-rate=200M. 'KEY=' removes the option, and 'shared-secret=-' reads
    /// the value from standard input
    #[arg(required = true, value_name = "KEY=VALUE")]
    pub settings: Vec<String>,
    /// Apply the change even if lint warns about it, or if it ends the guarantee
    #[arg(long)]
    pub force: bool,
    /// Run the checks and print the changed lines, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The nodes to ask if this one does not have the volume.
    #[arg(skip)]
    pub via: Vec<String>,
}

/// Runs the checks, and changes nothing.
pub fn rehearse(args: &Args) -> Result<()> {
    prepare(args).map(drop)
}

/// Returns the locked volume, the checked settings, and the file with them.
fn prepare(args: &Args) -> Result<(View, Vec<Setting>, String)> {
    let name = &args.name;
    let settings = Errors::try_collect(args.settings.iter().map(|text| Setting::parse(text)))?;
    let edits: Vec<Edit> = settings.iter().map(Setting::edit).collect();
    // The arguments have no secret: `Setting::parse` refuses one.
    let holder = lock_holder(&format!("set {name} {}", args.settings.join(" ")), name);
    let only_tunes = edits.iter().all(is_tuning);
    let mut view = View::lock_via(name, &args.via, &[], &if only_tunes { holder.of(&[]) } else { holder })?;
    for (_, facts) in view.facts.iter_mut().filter(|(_, facts)| only_tunes && facts.volume.is_some()) {
        facts.unfinished.take_if(|begun| begun.change == Change::Join && begun.has_metadata);
    }
    view.check_finished()?;
    view.check_agreed()?;
    view.check_may_change()?;
    let text = edit::apply(name, &view.text, &edits)?;
    check(&view, &settings, &edits, &text, args.force)?;
    Ok((view, settings, text))
}

pub fn run(args: &Args) -> Result<()> {
    let (name, (view, settings, text)) = (&args.name, prepare(args)?);
    if args.dry_run {
        print_changes(&view.text, &text);
        return Ok(());
    }
    // Also without a change: an earlier command that was cut off must not roll this value back.
    view.claim()?;
    let keys: Vec<&str> = settings.iter().map(|setting| setting.spec.name).collect();
    let update = view.update(settings.iter().map(Setting::edit).collect())?;
    let is_change = update.before != update.after;
    if is_change {
        view.change_or_revert(&format!("set {} of {name}", keys.join(", ")), update, None)?;
        view.report_pending();
    }
    // Also without a change: an interrupted command may not have come this far.
    if keys.contains(&"tls") {
        reconnect(&view.again()?, view.uses_tls(&text))?;
    }
    for setting in &settings {
        outln!("{name}: {}{}", setting.shown(), if is_change { "" } else { " (unchanged)" });
        if setting.spec.class == Class::Device && is_change {
            notice(&format!(
                "'{}' takes effect on each node when the volume is next started there.",
                setting.spec.name
            ));
        }
    }
    Ok(())
}

fn check(view: &View, settings: &[Setting], edits: &[Edit], text: &str, force: bool) -> Result<()> {
    let (name, mut reasons) = (view.name(), Errors::default());
    let task = Task::LintEdits { name: name.to_owned(), edits: edits.to_vec() };
    let mut findings: Vec<(String, Finding)> = Vec::new();
    for (node, found) in view.nodes.chosen::<Vec<Finding>>(|host| view.has_volume(host), &task)? {
        let new: Vec<_> = found
            .into_iter()
            .filter(|one| findings.iter().all(|(_, known)| known.text != one.text))
            .collect();
        findings.extend(new.into_iter().map(|one| (node.clone(), one)));
    }
    for (node, Finding { is_error, text }) in findings {
        match (is_error, force) {
            (true, _) => reasons.push(anyhow!("{node}: {text}")),
            (false, false) => reasons.push(anyhow!("{node}: {text} Use --force to apply it anyway")),
            (false, true) => notice(&format!("warning: {node}: {text}")),
        }
    }
    if view.is_service() {
        let [before, after] =
            [&view.text, text].map(|text| Volume::of_text(name, edit::section(name, text)?));
        reasons.ok(handover::check_options_kept(&before?, &after?));
    }
    let is_used = view.states.iter().any(|(_, state)| state.role == Role::Primary);
    for setting in
        settings.iter().filter(|one| is_used && options::engine::NET_FIXED.contains(&one.spec.name))
    {
        reasons.push(anyhow!(
            "changing '{}' drops all connections at once; stop using '{name}' first",
            setting.spec.name
        ));
    }
    if view.uses_tls(text) {
        reasons.ok(palisade_remote::certificates::check(&view.nodes, |_| true));
    }
    if !reasons.is_empty() {
        reasons.push(anyhow!("nothing was changed"));
    }
    reasons.check()
}

fn print_changes(before: &str, after: &str) {
    for (sign, these, others) in [('-', before, after), ('+', after, before)] {
        for line in these.lines().filter(|line| others.lines().all(|other| other != *line)) {
            outln!(
                "{sign}{}",
                if line.contains("shared-secret") { " (a line with the shared secret)" } else { line }
            );
        }
    }
}

/// An established connection keeps its encryption. One at a time is dropped, so that the Primary never loses quorum.
fn reconnect(view: &View, uses_tls: bool) -> Result<()> {
    let name = view.name();
    let is_whole = view.states.iter().all(|(node, state)| {
        (is_up_to_date(state) || !view.layout.is_replica(node))
            && view.layout.members.iter().all(|peer| peer.host == *node || is_connected(state, &peer.host))
    });
    let is_safe = view
        .states
        .iter()
        .all(|(_, state)| state.role != Role::Primary || state.is_guaranteed() && is_up_to_date(state));
    let is_stale = |state: &ResourceStatus, peer: &str| {
        let is_it = |one: &&palisade_control::ConnectionStatus| one.name == peer;
        is_connected(state, peer)
            && state.connections.iter().find(is_it).is_some_and(|one| one.tls.unwrap_or(false) != uses_tls)
    };
    // A Secondary leaves its Primary, which then goes on without it.
    let mut states: Vec<_> = view.states.iter().collect();
    states.sort_by_key(|(_, state)| state.role == Role::Primary);
    for (host, _) in states {
        let node = view.nodes.get(host)?;
        for peer in view.layout.hosts().into_iter().filter(|peer| view.nodes.has(peer)) {
            if !nodes::state(node, name)?.is_some_and(|state| is_stale(&state, &peer)) {
                continue;
            }
            if !is_whole && !is_safe {
                bail!(
                    "'{name}' is not redundant, so its connections were not restarted; repeat the command when it is"
                );
            }
            notice(&format!("reconnecting {host} and {peer}"));
            node.request::<()>(&Task::CycleConnection { name: name.to_owned(), peer: peer.clone() })?;
            let is_back = |state: &ResourceStatus| is_connected(state, &peer);
            wait(
                node,
                name,
                &format!("{peer} to reconnect; see 'palisade explain {name}' there"),
                Some(CONNECT_TIMEOUT),
                is_back,
            )?;
            for (host, before) in &view.states {
                let is_restored = |state: &ResourceStatus| {
                    (is_up_to_date(state) || !is_up_to_date(before)) && (!is_whole || all_up_to_date(state))
                };
                wait(view.nodes.get(host)?, name, "the resync", Some(10 * CONNECT_TIMEOUT), is_restored)?;
            }
        }
    }
    Ok(())
}
