//! `palisade upgrade engine`: the installed version takes the place of running engines, one after the other.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use palisade_control::render::plain;
use palisade_control::running_resources;
use palisade_node::upgrade::engine::{UpgradeError, replace};
use palisade_os::program::ENGINE;
use palisade_ui::progress::{Progress, Work};
use palisade_ui::{EXIT_USAGE, errln, outln};
use palisade_volume::engines::{EXIT_COMMUNICATION, QUERY_TIMEOUT};

/// Upgrade only the running engines of this node, pausing I/O briefly
///
/// Engines are upgraded one at a time. An engine that cannot be upgraded live, such as one with NBD clients,
/// keeps running, and the reason is printed.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Resources to upgrade (default: all running resources)
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    /// Use this engine binary instead of the installed one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Print failures only
    #[arg(long, short)]
    quiet: bool,
}

/// Runs the command; gives the exit status.
pub fn run(args: &Args) -> i32 {
    let Some(program) = args.program.clone().or_else(|| ENGINE.find().ok()) else {
        errln!("palisade: cannot find 'palisaded'; install it, or specify its path with --program.");
        return EXIT_USAGE;
    };
    let Ok(program) = program.canonicalize() else {
        errln!("palisade: cannot find {}.", program.display());
        return EXIT_USAGE;
    };
    // The engine goes by exit statuses, and would replace itself with any program that succeeds.
    let version = palisade_os::child::Command::new(&program, ["--version"]).run(QUERY_TIMEOUT);
    if version.is_ok_and(|output| output.success() && !output.stdout.starts_with("palisaded ")) {
        errln!("palisade: {} is not an engine; specify the path of a 'palisaded'.", program.display());
        return EXIT_USAGE;
    }
    let running = match running_resources() {
        Ok(running) => running,
        Err(e) => {
            errln!("palisade: cannot list the running engines: {e}.");
            return EXIT_COMMUNICATION;
        }
    };
    let resources = if args.resources.is_empty() { &running } else { &args.resources };
    if resources.is_empty() && !args.quiet {
        outln!("No engine is running.");
    }
    let current = CurrentUpgrade::default();
    let shown = if args.quiet { Progress::hidden() } else { current.show() };
    let mut code = 0;
    for (nr, resource) in resources.iter().enumerate() {
        current.start(resource, resources.len() - nr - 1);
        let done = replace(resource, &program);
        let resource = plain(resource);
        match done {
            Ok(_) if args.quiet => {}
            Ok(done) => shown.beside(|| outln!("{resource}: {done}")),
            Err(UpgradeError::Skipped(why)) => {
                shown.beside(|| errln!("{resource}: engine not upgraded: {why}"));
                code = EXIT_USAGE;
            }
            // The next one may have the same fate.
            Err(UpgradeError::Failed(why)) => {
                shown.beside(|| errln!("{resource}: {why}"));
                return EXIT_COMMUNICATION;
            }
        }
    }
    code
}

/// The resource being upgraded, its start time, and the number of resources left.
#[derive(Clone, Default)]
struct CurrentUpgrade(Arc<Mutex<Option<(String, Instant, usize)>>>);

impl CurrentUpgrade {
    fn start(&self, resource: &str, left: usize) {
        let now = Some((resource.to_owned(), Instant::now(), left));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = now;
    }

    fn show(&self) -> Progress {
        let current = self.clone();
        Progress::on_terminal(move || {
            let current = current.0.lock().unwrap_or_else(PoisonError::into_inner);
            let line = |(resource, began, left): &(String, Instant, usize)| {
                let says = format!("upgrading, {} s, {left} left", began.elapsed().as_secs());
                Work::says(format!("{resource}:"), says)
            };
            current.iter().map(line).collect()
        })
    }
}
