//! The `notify-*.sh` handlers (`spec/handlers.md` §1). Names, arguments, environment and log are those of drbd-utils'
//! scripts, but the caller never waits for a mail system.
//!
//! A handler ends with 0 when the event is safe in the spool, and with 1 if `DRBD_RESOURCE` is missing or the event
//! could not be stored. An emergency handler ends with 0 in any case, so that a line like `notify-emergency-reboot.sh
//! && …` goes on. A mistake in the arguments is logged, and the event is reported all the same.

use std::time::Duration;

use palisade_os::error::sentence;
use palisade_os::log::{HandlerLog, Stderr, syslog};
use palisade_pacemaker::Environment;

use crate::Call;
use crate::config::is_recipient;
use crate::emergency;
use crate::event::{Event, Kind, RECIPIENTS_MAX};
use crate::handover::hand_over;
use crate::paths::Paths;

/// The default syslog facility (`spec/handlers.md` §1).
const FACILITY: &str = "local5";

/// How long a handler waits until its event is on disk.
const BUDGET: Duration = Duration::from_secs(5);

/// How long an emergency handler waits for the sinks, without `--budget`.
const BUDGET_EMERGENCY_S: u64 = 3;

const BUDGET_EMERGENCY_S_MAX: u64 = 60;

const HELP: &str = "\
Report a replication event to the sinks in /etc/palisade/notify.toml, and by mail to the
recipients. Called by the replication engine; DRBD_RESOURCE and other variables describe the event.

  -l, --logfacility FACILITY  syslog facility (default: local5)
      --act                   notify-emergency-*.sh: reboot or power off the node afterwards
      --budget SECONDS        notify-emergency-*.sh: time to wait for delivery, 0 to 60 (default: 3)
  -h, --help                  print this help";

/// The arguments, and complaints about them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    facility: Option<String>,
    act: bool,
    budget_s: Option<u64>,
    help: bool,
    recipients: Vec<String>,
    mistakes: Vec<String>,
}

/// Reports one event.
pub fn main(call: &Call) -> u8 {
    let (kind, env, paths) = (Kind::of_handler(&call.name), Environment::from_process(), Paths::of_process());
    let args: Vec<String> = call.args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let options = Options::parse(&args, kind);
    if options.help {
        println!("Usage: {} [OPTIONS] [RECIPIENT...]\n{HELP}", call.name);
        return 0;
    }
    let facility = options.facility.as_deref().unwrap_or(FACILITY);
    HandlerLog::new(&call.name, syslog::facility(facility).unwrap_or(syslog::LOCAL5))
        .stderr(Stderr::Problems)
        .install();
    let mut event = Event::new(kind, &call.name, &env, &palisade_os::hostname());
    facility.clone_into(&mut event.facility);
    options.recipients.iter().for_each(|recipient| event.add_recipients(recipient));
    tracing::info!("invoked for {}", event.pretty());
    options.mistakes.iter().for_each(|mistake| tracing::warn!("{mistake}"));
    if event.recipients.len() == RECIPIENTS_MAX {
        tracing::warn!("Only the first {RECIPIENTS_MAX} recipients are used.");
    }
    let named = env.resource().is_some();
    if !named {
        tracing::error!(
            "Environment variable DRBD_RESOURCE is not set (the replication engine passes it to handlers).",
        );
        if !kind.is_emergency() {
            return 1;
        }
    }
    let budget = if kind.is_emergency() {
        Duration::from_secs(options.budget_s.unwrap_or(BUDGET_EMERGENCY_S))
    } else {
        BUDGET
    };
    let result = hand_over(&event, &paths, budget);
    if let Err(error) = &result {
        tracing::error!("{} Event: {}", sentence(&**error), event.subject);
    }
    if kind.is_emergency() && options.act {
        emergency::act(kind, &paths);
    }
    let failed = !named || (result.is_err() && !kind.is_emergency());
    u8::from(failed)
}

impl Options {
    fn parse(args: &[String], kind: Kind) -> Self {
        let mut options = Self::default();
        let mut args = args.iter().map(String::as_str);
        let mut plain = false;
        while let Some(arg) = args.next() {
            if plain || !arg.starts_with('-') || arg == "-" {
                options.recipient(arg);
                continue;
            }
            let (name, joined) = arg.split_once('=').map_or((arg, None), |(name, value)| (name, Some(value)));
            let mut value = || joined.or_else(|| args.next()).unwrap_or_default().to_owned();
            match name {
                "--" => plain = true,
                "-h" | "--help" => options.help = true,
                "-l" | "--logfacility" => options.facility(value()),
                "--act" => options.act = true,
                "--budget" => options.budget(&value()),
                _ if name.starts_with("-l") => options.facility(name.trim_start_matches("-l").to_owned()),
                _ => options.mistakes.push(format!("Ignoring unknown option {arg}; see --help.")),
            }
        }
        if !kind.is_emergency() && (options.act || options.budget_s.is_some()) {
            options.mistakes.push("--act and --budget have no effect on this handler.".to_owned());
        }
        options
    }

    fn recipient(&mut self, list: &str) {
        for word in list.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty()) {
            if is_recipient(word) {
                self.recipients.push(word.to_owned());
            } else {
                self.mistakes.push(format!("Ignoring invalid recipient \"{word}\"."));
            }
        }
    }

    fn facility(&mut self, name: String) {
        if syslog::facility(&name).is_some() {
            self.facility = Some(name);
        } else {
            self.mistakes.push(format!("Unknown syslog facility \"{name}\"; using {FACILITY}."));
        }
    }

    fn budget(&mut self, text: &str) {
        match text.parse() {
            Ok(seconds) if seconds <= BUDGET_EMERGENCY_S_MAX => self.budget_s = Some(seconds),
            _ => self.mistakes.push(format!(
                "Invalid --budget {text}: must be 0 to {BUDGET_EMERGENCY_S_MAX} seconds; using \
                 {BUDGET_EMERGENCY_S}."
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str], kind: Kind) -> Options {
        Options::parse(&args.iter().map(|&arg| arg.to_owned()).collect::<Vec<_>>(), kind)
    }

    #[test]
    fn options_and_recipients() {
        for args in [&["-l", "daemon", "a"][..], &["-ldaemon", "a"], &["a", "--logfacility=daemon"]] {
            let options = parse(args, Kind::IoError);
            assert_eq!(
                (options.facility.as_deref(), options.mistakes.len()),
                (Some("daemon"), 0),
                "{args:?}"
            );
            assert_eq!(options.recipients, ["a"]);
        }
        assert_eq!(parse(&["a b", "", "c"], Kind::IoError).recipients, ["a", "b", "c"]);
        let options = parse(&["--act", "--budget", "1"], Kind::EmergencyReboot);
        assert_eq!((options.act, options.budget_s, options.mistakes.len()), (true, Some(1), 0));
    }

    #[test]
    fn mistakes_are_named_and_the_rest_is_kept() {
        for args in [
            &["-x", "a"][..],
            &["-l", "bogus", "a"],
            &["a", "-l"],
            &["a", "--act"],
            &["--budget", "99", "a"],
            &["--budget=x", "a"],
            &["--", "-x", "a"],
        ] {
            let options = parse(args, Kind::IoError);
            assert!(!options.mistakes.is_empty(), "{args:?}");
            assert_eq!(options.recipients, ["a"], "{args:?}");
        }
    }
}
