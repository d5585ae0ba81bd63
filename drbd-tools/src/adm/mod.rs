//! `drbdadm`: reads the configuration and plans low-level commands (`spec/cli.md` §1 to §9). It never talks
//! to an engine itself: everything it does is a line of a back-end tool that a dry run would print.

mod adjust;
mod bring_up;
mod by_name;
mod exec;
mod heap;
mod lines;
pub mod loaded_config;
mod metadata;
mod objects;
mod plain;
mod proxy;
pub mod request;
mod resize;
mod resource_lock;
mod running;
pub mod sh;
mod unapplied;
pub(crate) mod usage;
mod verbs;
mod waiting;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::{Command as Process, Stdio};

use palisade_control::NESTED_ENV;
use palisade_os::parallel::parallel_map;
use palisade_ui::progress::Progress;
use palisade_ui::progress::resyncs::{Wanted, awaited};
use palisade_ui::{Failure, errln, print};
use palisade_volume::engines::{self, Server};

use exec::Exec;
use loaded_config::LoadedConfig;
use objects::Target;
use request::{Request, unknown_command};
use verbs::{EachFn, Runs, Verb};

pub use request::GENERAL_OPTIONS;
pub use verbs::{Group, VERBS};

pub const EXIT_USAGE: i32 = 1;
pub const EXIT_INVALID: i32 = 10;
/// From this exit status on, the program ends at once.
pub const EXIT_FATAL: i32 = 20;

/// The names of all commands.
pub fn commands() -> Vec<&'static str> {
    verbs::VERBS.iter().map(|verb| verb.name).collect()
}

/// Runs `drbdadm` with these arguments; prints and gives the exit status.
pub fn main(args: &[String]) -> i32 {
    loaded_config::announce_pretence();
    run(args).unwrap_or_else(|f| f.report())
}

fn run(args: &[String]) -> Result<i32, Failure> {
    let Some(mut request) = Request::parse(args)? else { return Ok(0) };
    let Some(verb) = verbs::find(&request.verb) else {
        return Err(unknown_command(&request.verb));
    };
    if let Runs::Engines(run) = verb.runs {
        let code = run(&Exec::new(&request), &request)?;
        return Ok(told(verb, code, request.objects.is_empty()));
    }
    let loaded = match LoadedConfig::load(&request) {
        // It is needed to the end, and freeing a large one takes time.
        Ok(loaded) => &*Box::leak(Box::new(loaded)),
        Err(why) => {
            let targets = by_name::targets(verb, &request, why)?;
            let Runs::Each(run) = verb.runs else { return Ok(EXIT_USAGE) };
            return each(&targets, &Exec::new(&request), &request, run);
        }
    };
    request.config_file = Some(bring_up::absolute(&loaded.file));
    let exec = Exec::new(&request);
    match verb.runs {
        Runs::Once(run) | Runs::Query(run) => {
            let names_nothing = matches!(verb.runs, Runs::Once(_));
            if names_nothing && !request.objects.is_empty() {
                errln!("This command will ignore resource names!");
            }
            let code = run(loaded, &exec, &request)?;
            Ok(told(verb, code, names_nothing || request.objects.is_empty()))
        }
        _ if request.objects.is_empty() => {
            print(&usage::usage(Some(verb)));
            print("\nNo resource names specified\n");
            Ok(EXIT_USAGE)
        }
        Runs::Proxy(lines) => proxy::run(lines, loaded, &exec, &request),
        Runs::Engines(_) | Runs::Each(_) | Runs::Together(_) => run_on_objects(verb, loaded, &exec, &request),
    }
}

/// The exit status. A failure of a command without objects is told as well.
fn told(verb: &Verb, code: i32, about_everything: bool) -> i32 {
    if code != 0 && about_everything {
        errln!("command {} exited with code {code}", verb.name);
    }
    code
}

fn run_on_objects(
    verb: &Verb,
    loaded: &LoadedConfig,
    exec: &Exec<'_>,
    request: &Request,
) -> Result<i32, Failure> {
    let mut found = objects::resolve(verb, loaded, request)?;
    if must_find_address(verb, loaded, request) {
        let mut wrong: BTreeMap<String, i32> = BTreeMap::new();
        for target in &found.targets {
            let name = &target.view.resource;
            let found = loaded.config.resource(name).map(|resource| resource.check_address(&loaded.host));
            if let (Some(Err(e)), false) = (found, wrong.contains_key(name)) {
                wrong.insert(name.clone(), Failure::new(i32::from(e.exit_code()), e.to_string()).report());
            }
        }
        found.targets.retain(|target| !wrong.contains_key(&target.view.resource));
        found.code = wrong.into_values().fold(found.code, i32::max);
    }
    let mut code = found.code.max(loaded.code);
    if verb.needs_engine && !request.dry_run {
        code = code.max(hand_over_kernel_resources(verb, request, &mut found.targets)?);
    }
    let result = match verb.runs {
        Runs::Together(run) => run(loaded, &found, exec, request)?,
        Runs::Each(run) => each(&found.targets, exec, request, run)?,
        Runs::Engines(_) | Runs::Once(_) | Runs::Query(_) | Runs::Proxy(_) => 0,
    };
    Ok(code.max(result))
}

/// A dry run of a script may be for another host (`spec/drbd-conf.md` §8.2).
fn must_find_address(verb: &Verb, loaded: &LoadedConfig, request: &Request) -> bool {
    let for_here = !request.dry_run || std::io::stdin().is_terminal();
    let uses_net = verb.checks_address && !request.scanned.is_set("skip-net");
    uses_net && for_here && !loaded.config.ip_verification_disabled()
}

/// Runs a command on each target. Except for `verify`, the first failure ends it for that resource.
fn each(targets: &[Target], exec: &Exec<'_>, request: &Request, run: EachFn) -> Result<i32, Failure> {
    let one_by_one = |targets: Vec<&Target>| {
        let mut worst = 0;
        let mut failed: Option<(&str, &str)> = None;
        for target in targets {
            let place = (target.object.as_str(), target.view.resource.as_str());
            if failed == Some(place) {
                continue;
            }
            let code = run(target, exec, request).unwrap_or_else(|f| f.report());
            worst = worst.max(code);
            // A peer that is down must not keep a scheduled verify from the others.
            if code != 0 && request.verb != "verify" {
                failed = Some(place);
            }
        }
        worst
    };
    // It says nothing that has an order, and waits for the end of each engine.
    if request.verb != "down" || exec.shows() {
        return Ok(one_by_one(targets.iter().collect()));
    }
    let mut of_resource: BTreeMap<&str, Vec<&Target>> = BTreeMap::new();
    for target in targets {
        of_resource.entry(&target.view.resource).or_default().push(target);
    }
    Ok(parallel_map(of_resource.into_values().collect(), one_by_one).into_iter().max().unwrap_or(0))
}

/// Resources of the kernel are served by the reference's own `drbdadm`.
fn hand_over_kernel_resources(
    verb: &Verb,
    request: &Request,
    targets: &mut Vec<Target>,
) -> Result<i32, Failure> {
    let mut worst = 0;
    let mut done: Vec<String> = Vec::new();
    let mut kept = Vec::new();
    for target in targets.drain(..) {
        let kernel = match engines::server_of(&target.view.resource) {
            Ok(Server::Kernel(kernel)) => kernel,
            Ok(Server::Bundled) => {
                kept.push(target);
                continue;
            }
            Err(failure) => {
                worst = worst.max(failure.report());
                continue;
            }
        };
        let object =
            if target.object == "all" { target.view.resource.clone() } else { target.object.clone() };
        if done.contains(&object) {
            continue;
        }
        let tool = kernel.drbdadm().map_err(|e| Failure::new(EXIT_FATAL, format!("{e}.")))?;
        let mut process = Process::new(tool);
        if let Some(file) = &request.config_file {
            process.args(["-c", file]);
        }
        process.args(std::iter::repeat_n("-v", request.verbose));
        if !request.words.is_empty() {
            process.arg("--").args(&request.words);
        }
        process.arg(verb.name).args(&request.extra).arg(&object);
        let peer = target.peer.as_ref().and_then(|peer| i32::try_from(peer.node_id).ok());
        let volume = target.named_volume.and_then(|vnr| u16::try_from(vnr).ok());
        let wanted = Wanted { peer, volume, in_sync: verb.name == "wait-sync" };
        let waits = verb.name.starts_with("wait-");
        let _shown = if waits { awaited(&target.view.resource, wanted) } else { Progress::hidden() };
        let status = process
            .env(NESTED_ENV, "1")
            .stdin(Stdio::inherit())
            .status()
            .map_err(|e| Failure::new(EXIT_FATAL, format!("Cannot run {}: {e}.", tool.display())))?;
        worst = worst.max(status.code().unwrap_or(EXIT_FATAL));
        done.push(object);
    }
    *targets = kept;
    Ok(worst)
}
