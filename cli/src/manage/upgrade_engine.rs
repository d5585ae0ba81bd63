//! `palisade upgrade-engine`: the installed version takes the place of running engines, one after the other.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use palisade_control::{ClientError, Command, Reply, Role, render::plain, running_resources};

use crate::EXIT_USAGE;
use crate::engines::{CHANGE_LIMIT, EXIT_COMMUNICATION, QUERY_LIMIT, connect, daemon_program};
use crate::progress::{Progress, Work};

/// For the new engine to be as far as the old one was.
const RETURN_LIMIT: Duration = Duration::from_secs(30);
const RETURN_POLL: Duration = Duration::from_millis(20);

/// Lets the installed engine take the place of running ones; what uses their devices waits for a moment
///
/// Each engine is replaced when the one before is back. An engine that cannot be replaced, such as that of a device
/// through FUSE and a loop device, is left as it is, and the reason is told.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The resources; all that run without names
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    /// The program to take instead of the installed one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Print failures only
    #[arg(long, short)]
    quiet: bool,
}

/// Runs the command; gives the exit status.
pub fn run(args: &Args) -> i32 {
    let Some(program) = args.program.clone().or_else(daemon_program) else {
        eprintln!("palisade: there is no program 'palisaded'; install it, or name one with --program.");
        return EXIT_USAGE;
    };
    let Ok(program) = program.canonicalize() else {
        eprintln!("palisade: {} is not there.", program.display());
        return EXIT_USAGE;
    };
    let running = match running_resources() {
        Ok(running) => running,
        Err(e) => {
            eprintln!("palisade: the running engines cannot be listed: {e}.");
            return EXIT_COMMUNICATION;
        }
    };
    let resources = if args.resources.is_empty() { &running } else { &args.resources };
    if resources.is_empty() && !args.quiet {
        println!("No engine is running.");
    }
    let turn = Turn::default();
    let shown = if args.quiet { Progress::hidden() } else { turn.show() };
    let mut code = 0;
    for (nr, resource) in resources.iter().enumerate() {
        turn.is_of(resource, resources.len() - nr - 1);
        let done = replace(resource, &program);
        let resource = plain(resource);
        match done {
            Ok(_) if args.quiet => {}
            Ok(done) => shown.beside(|| println!("{resource}: {done}")),
            Err(Refused::Stays(why)) => {
                shown.beside(|| eprintln!("{resource}: the engine stays as it is: {why}"));
                code = EXIT_USAGE;
            }
            // The next one may have the same fate.
            Err(Refused::Lost(why)) => {
                shown.beside(|| eprintln!("{resource}: {why}"));
                return EXIT_COMMUNICATION;
            }
        }
    }
    code
}

/// Whose engine is being replaced, since when, and how many are left.
#[derive(Clone, Default)]
struct Turn(Arc<Mutex<Option<(String, Instant, usize)>>>);

impl Turn {
    fn is_of(&self, resource: &str, left: usize) {
        let now = Some((resource.to_owned(), Instant::now(), left));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = now;
    }

    fn show(&self) -> Progress {
        let turn = self.clone();
        Progress::on_terminal(move || {
            let turn = turn.0.lock().unwrap_or_else(PoisonError::into_inner);
            let line = |(resource, began, left): &(String, Instant, usize)| {
                let says = format!("being replaced, {} s, {left} left", began.elapsed().as_secs());
                Work::says(format!("{resource}:"), says)
            };
            turn.iter().map(line).collect()
        })
    }
}

/// Why an engine was not replaced.
enum Refused {
    /// It runs on.
    Stays(String),
    /// It is gone, and no other one is as far as it was.
    Lost(String),
}

/// What of an engine has to be back.
fn role(resource: &str) -> Result<(Option<Role>, String), ClientError> {
    let mut client = connect(resource)?;
    let role = client.status(QUERY_LIMIT)?.map(|status| status.role);
    Ok((role, client.engine_version().to_owned()))
}

fn replace(resource: &str, program: &Path) -> Result<String, Refused> {
    let stays = |e: ClientError| Refused::Stays(format!("{e}."));
    let (before, old) = role(resource).map_err(stays)?;
    if before.is_none() {
        return Err(Refused::Stays("it has no resource yet.".into()));
    }
    let mut client = connect(resource).map_err(stays)?;
    let program = program.to_string_lossy().into_owned();
    let began = Instant::now();
    match client.call(Command::ReplaceEngine { program }, CHANGE_LIMIT) {
        Ok(Reply::Ok { .. }) => {}
        Ok(Reply::Refused(refused)) => return Err(Refused::Stays(refused.info.join(" "))),
        // An engine that does not know the command closes the connection.
        Ok(Reply::Unsupported { .. }) | Err(ClientError::Closed { .. }) => {
            let why =
                format!("version {old} cannot be replaced while it runs; restart it with the resource.");
            return Err(Refused::Stays(why));
        }
        Err(e) => return Err(stays(e)),
    }
    // The old engine answers when the new one is ready, and stops then.
    let stopped = Instant::now();
    loop {
        match role(resource) {
            Ok((now, new)) if now == before => {
                let took = began.elapsed().as_secs_f32();
                let stood = match before {
                    Some(Role::Primary) => {
                        format!(" What uses it waited for {:.1} s.", stopped.elapsed().as_secs_f32())
                    }
                    _ => String::new(),
                };
                return Ok(format!("version {old} was replaced by {new} in {took:.1} s.{stood}"));
            }
            _ if began.elapsed() > RETURN_LIMIT => {
                let role = before.map_or_else(String::new, |role| role.to_string());
                return Err(Refused::Lost(format!(
                    "the new engine is not {role} after {} s; see 'drbdadm status {resource}' and the system log.",
                    RETURN_LIMIT.as_secs()
                )));
            }
            _ => std::thread::sleep(RETURN_POLL),
        }
    }
}
