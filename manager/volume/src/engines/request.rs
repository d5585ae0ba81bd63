//! Sends a command to an engine, and words its refusal as `drbdsetup` does.

use std::time::{Duration, Instant};

use palisade_control::{ClientError, Command, Payload, Refusal, Reply};
use palisade_ui::progress::Progress;
use palisade_ui::{EXIT_USAGE, Failure, errln};

use crate::engines;

/// First and longest pause before a command refused with "in transient state" is repeated.
const RETRY_FIRST: Duration = Duration::from_micros(62_500);
const RETRY_LONGEST: Duration = Duration::from_secs(10);
const RETRY_TOTAL: Duration = Duration::from_secs(120);

/// The refusal of a verb no engine of ours has.
pub fn unsupported(verb: &str) -> Failure {
    Failure::new(EXIT_USAGE, format!("not supported by the bundled engine yet: {verb}"))
}

/// Sends a command to the engine of `resource` and prints the outcome about `object`.
pub fn order(resource: &str, object: &str, command: &Command) -> Result<i32, Failure> {
    ask(resource, object, command).map(|_| 0)
}

/// As [`order`], but gives the payload.
pub fn ask(resource: &str, object: &str, command: &Command) -> Result<Payload, Failure> {
    let give_up = Instant::now() + RETRY_TOTAL;
    let mut pause = RETRY_FIRST;
    let shown = Progress::lasting(format!("{resource}: {}", command.verb()));
    loop {
        let ends = matches!(command, Command::Down | Command::DelResource);
        let send = if ends { engines::end } else { engines::call };
        let reply = match send(resource, command.clone()) {
            Ok(reply) => reply,
            Err(ClientError::NotRunning { .. }) => {
                let refusal = Refusal::new(palisade_control::code::RES_NOT_KNOWN);
                return Err(Failure::new(refusal.exit_code(), refusal.render(object)));
            }
            Err(e) => return Err(Failure::new(EXIT_USAGE, format!("{e}."))),
        };
        match reply {
            Reply::Ok { payload, warnings } => {
                drop(shown);
                if !warnings.is_empty() {
                    errln!("warnings:");
                    warnings.iter().for_each(|w| errln!("{resource}: {w}"));
                }
                return Ok(payload);
            }
            Reply::Refused(r)
                if r.code == palisade_control::code::IN_TRANSIENT_STATE && Instant::now() < give_up =>
            {
                std::thread::sleep(pause);
                pause = (pause * 2).min(RETRY_LONGEST);
            }
            Reply::Refused(refusal) => {
                return Err(Failure::new(refusal.exit_code(), refusal.render(object)));
            }
            Reply::Unsupported { verb } => return Err(unsupported(&verb)),
        }
    }
}
