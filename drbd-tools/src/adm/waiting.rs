//! `wait-con-int`: waits for the peers of all resources, until somebody types `yes` to go on without them
//! (`spec/cli.md` §6). Its exit status is 0 in any case, and it holds up a boot no longer than its waiters.

use std::io::{IsTerminal, Read};
use std::os::fd::AsFd;
use std::process::Child;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout};
use palisade_conf::Config;
use palisade_ui::{Failure, print};

use super::exec::{Exec, Invocation, Tool, own_tool};
use super::lines;
use super::loaded_config::LoadedConfig;
use super::objects::views;
use super::request::Request;

/// Nobody is asked before this.
const QUIET_SECONDS: u64 = 10;

pub fn wait_con_int(loaded: &LoadedConfig, exec: &Exec<'_>, request: &Request) -> Result<i32, Failure> {
    let views = views(loaded, request.stacked)?;
    let mut waiters = Vec::new();
    for view in &views {
        let line = Invocation::setup(["wait-connect-resource", &view.resource]).with(lines::startup(view));
        exec.show_if_asked(&view.resource, &line);
        if !exec.dry_run() {
            waiters.push(spawn(&line)?);
        }
    }
    let seconds = |name: &str| {
        let view = views.first();
        view.and_then(|view| view.startup.value(name)).unwrap_or("0").to_owned()
    };
    ask_while(&mut waiters, refresh(&loaded.config), &seconds("degr-wfc-timeout"), &seconds("wfc-timeout"));
    for waiter in &mut waiters {
        let _ = waiter.kill();
        let _ = waiter.wait();
    }
    Ok(0)
}

/// Seconds between two redraws of the question; 0: it is drawn once.
fn refresh(config: &Config) -> u64 {
    let given = config.global.as_ref().and_then(|global| global.options.value("dialog-refresh"));
    given.and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// Whether the question is drawn in this second.
fn is_drawn(second: u64, refresh: u64) -> bool {
    second == QUIET_SECONDS + 1 || (second > QUIET_SECONDS && refresh > 0 && second.is_multiple_of(refresh))
}

fn spawn(line: &Invocation) -> Result<Child, Failure> {
    // The terminal belongs to the question. On a simple one the waiters do not show for whom they wait.
    own_tool(Tool::Drbdsetup, &line.args)
        .and_then(|mut process| process.env("TERM", "dumb").stdin(std::process::Stdio::null()).spawn())
        .map_err(|e| Failure::new(super::EXIT_FATAL, format!("Cannot run drbdsetup to wait for peers: {e}.")))
}

/// Returns when all waiters have ended or somebody typed `yes`.
fn ask_while(waiters: &mut [Child], refresh: u64, degraded: &str, healthy: &str) {
    let start = Instant::now();
    let terminal = std::io::stdin().is_terminal();
    let mut typed = String::new();
    for second in 1_u64.. {
        if waiters.iter_mut().all(|waiter| matches!(waiter.try_wait(), Ok(Some(_)) | Err(_))) {
            return;
        }
        if second <= QUIET_SECONDS {
            print(".");
        } else if second == QUIET_SECONDS + 1 {
            print(&explanation(degraded, healthy));
            if !terminal {
                print(&format!("To abort waiting type: kill {}\n", std::process::id()));
            }
        }
        let asking = terminal && second > QUIET_SECONDS;
        if asking && is_drawn(second, refresh) {
            let elapsed = start.elapsed().as_secs();
            print(&format!("\r To abort waiting enter 'yes' [{elapsed:4}]: {typed}"));
        }
        if asking && answered(&mut typed) {
            return;
        }
        let next = Duration::from_secs(second);
        std::thread::sleep(next.saturating_sub(start.elapsed()));
    }
}

fn explanation(degraded: &str, healthy: &str) -> String {
    let limit = |seconds: &str| {
        if seconds == "0" { "no limit".to_owned() } else { format!("{seconds} seconds") }
    };
    format!(
        "\n***************************************************************\n \
         DRBD's startup script waits for the peer node(s) to appear.\n \
         - If this node was already a degraded cluster before the\n   \
         reboot, the timeout is {} (degr-wfc-timeout).\n \
         - If the peer was available before the reboot, the timeout\n   \
         is {} (wfc-timeout).\n",
        limit(degraded),
        limit(healthy)
    )
}

/// Takes what was typed during about a second; whether a line says `yes`.
fn answered(typed: &mut String) -> bool {
    const LONGEST: usize = 64;
    let stdin = std::io::stdin();
    let mut fds = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
    let ready = nix::poll::poll(&mut fds, PollTimeout::from(900_u16));
    if !matches!(ready, Ok(1)) {
        return false;
    }
    let mut bytes = [0; LONGEST];
    // Without a terminal nobody can answer: the waiters decide.
    let count = stdin.lock().read(&mut bytes).unwrap_or(0);
    typed.push_str(&String::from_utf8_lossy(bytes.get(..count).unwrap_or_default()));
    let yes = typed.lines().any(|line| line == "yes");
    if typed.contains('\n') || typed.len() > LONGEST {
        typed.clear();
    }
    yes
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_conf::MemorySource;

    #[test]
    fn the_question_is_drawn_as_often_as_configured() {
        for (global, seconds) in [
            ("", &[11, 12, 13, 14, 15, 16][..]),
            ("dialog-refresh 3;", &[11, 12, 15]),
            ("dialog-refresh 0;", &[11]),
        ] {
            let source = MemorySource::new().with("c", format!("global {{ {global} }}"));
            let refresh = refresh(&Config::load("c", &source).unwrap());
            let drawn: Vec<u64> = (1..17).filter(|second| is_drawn(*second, refresh)).collect();
            assert_eq!(drawn, seconds, "{global}");
        }
    }
}
