//! `palisaded RESOURCE`: the replication engine of one resource.
//!
//! One thread runs the loop ([`engine`]) around the state machine of `palisade-core`. Digests ([`digests`]) and calls
//! that wait ([`ring`]) have threads of their own. [`net`] is the peers, [`disk`] the backing devices, [`front`] the
//! block front ends, [`control`] the clients, [`handlers`] the administrator's scripts, [`launcher`] the process that runs
//! them, [`view`] and [`checkpoint`] what backups read, [`scrub`] the schedule of scrubs. [`ring`] and [`sys`] talk to the
//! kernel. Nothing here decides what a packet or a state means: the core does.

mod checkpoint;
mod chunk_set;
mod config;
mod control;
mod core_api;
mod digests;
mod disk;
mod engine;
mod flow;
mod front;
mod handlers;
mod history;
mod launcher;
mod net;
mod notes;
mod obstacles;
mod offload;
mod process;
mod processors;
mod record;
mod rename;
mod replace;
mod resize;
mod resync_order;
mod ring;
mod scrub;
mod stalls;
mod sys;
mod tick;
mod undo;
mod view;
mod votes;

use palisade_control::{ENGINE_TAKEN, EngineRecord, runtime_dir};
use palisade_export::{GUARD_DEVICE, GUARD_NAME, guard_device};
use palisade_host::options;
use palisade_os::log;
use palisade_os::systemd::Watchdog;
use std::path::PathBuf;
use std::process::ExitCode;

const USAGE: &str = "usage: palisaded [--resume | --abandon] RESOURCE";

/// What the command line asks for.
enum Call {
    /// Serve a resource; perhaps go on with what another engine left.
    Serve {
        resource: String,
        resumes: bool,
    },
    /// Give up what a dead engine left of a resource.
    Abandon(String),
    /// Say whether a record can be gone on with.
    Read(PathBuf),
    /// End the wait of a device whose engine has died.
    Guard(Vec<String>),
    /// Run the handlers of the engine with this process ID.
    Launch(u32),
    Print(String),
    Mistake,
}

fn parse(arguments: &[String]) -> Call {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let serve = |name: &str, resumes| match process::is_resource_name(name) {
        true => Call::Serve { resource: name.to_owned(), resumes },
        false => Call::Mistake,
    };
    match words.as_slice() {
        ["--help" | "-h"] => Call::Print(format!(
            "{USAGE}\n\nRun the replication engine for RESOURCE. Normally started by drbdadm.\n\n  \
             --resume   take over the resource from an engine that was killed or replaced\n  \
             --abandon  fail the I/O that waits for such an engine, and exit"
        )),
        ["--version"] => Call::Print(format!("palisaded {}", palisade_os::version!())),
        [replace::READS_RECORD, path] => Call::Read(path.into()),
        [GUARD_DEVICE, rest @ ..] => Call::Guard(rest.iter().map(ToString::to_string).collect()),
        [launcher::LAUNCHER_OF, engine] => engine.parse().map_or(Call::Mistake, Call::Launch),
        [launcher::USES_LAUNCHER | replace::TAKES_ANY_DEVICE] => Call::Print("yes".to_owned()),
        [replace::RESUME, name] => serve(name, true),
        ["--abandon", name] if process::is_resource_name(name) => Call::Abandon((*name).to_owned()),
        [name] => serve(name, false),
        _ => Call::Mistake,
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match parse(&arguments) {
        Call::Serve { resource, resumes } => serve(&resource, resumes),
        Call::Abandon(resource) => match record::abandon(&runtime_dir(), &resource) {
            Ok(()) => ExitCode::SUCCESS,
            Err(e) => {
                eprintln!("palisaded: cannot abandon {resource}: {e}");
                ExitCode::FAILURE
            }
        },
        Call::Read(path) => match EngineRecord::read(&path) {
            Ok(Some(_)) => ExitCode::SUCCESS,
            _ => ExitCode::FAILURE,
        },
        Call::Guard(arguments) => {
            start_log();
            sys::set_name(GUARD_NAME)
                .and_then(|()| guard_device(&arguments))
                .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
        }
        Call::Launch(engine) => {
            launcher::server::serve(engine).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
        }
        Call::Print(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Call::Mistake => {
            eprintln!("{USAGE}");
            ExitCode::from(64)
        }
    }
}

/// The threads that open devices have descriptors of their own, and log as well.
fn start_log() {
    if let Some(descriptor) = log::service::start("palisaded").descriptor {
        palisade_export::keep_in_all_threads(descriptor);
    }
}

fn serve(name: &str, resumes: bool) -> ExitCode {
    start_log();
    let runtime = runtime_dir();
    let lock = match process::claim(&runtime, name) {
        Ok(Some(lock)) => lock,
        Ok(None) => {
            tracing::error!("another engine already serves resource {name}; stop it first");
            return ExitCode::from(ENGINE_TAKEN);
        }
        Err(e) => {
            tracing::error!("cannot use runtime directory {}: {e}", runtime.display());
            return ExitCode::FAILURE;
        }
    };
    process::harden();
    let launcher = process::confine(&control::socket_in(&runtime, name), resumes);
    let watchdog = Watchdog::from_environment();
    let ended = engine::Engine::new(name, runtime, lock, watchdog, launcher).and_then(|mut engine| {
        engine.succeed(resumes);
        let successor = engine.run()?;
        Ok(successor.map(|program| (program, engine)))
    });
    match ended {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some((program, engine))) => {
            let resource = engine.name.clone();
            engine.front.nodes.values().for_each(|node| node.export.leave());
            // Nothing of it may be taken down in order: the next engine goes on with all of it.
            std::mem::forget(engine);
            replace::go_on_as(&program, &resource)
        }
        Err(e) => {
            tracing::error!("the engine for resource {name} failed: {e}");
            ExitCode::FAILURE
        }
    }
}
