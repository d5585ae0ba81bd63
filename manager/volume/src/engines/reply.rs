//! Interprets the reply to a command that only Palisade's own engine knows.

use anyhow::{Result, anyhow};
use palisade_control::{ClientError, Command as Request, Payload, Reply};
use palisade_ui::notice;

use crate::engines;

/// Prints the warnings of a reply, and turns a refusal into an error. `command` is the one of `palisade`, such as `volume scrub`.
pub fn payload(command: &str, resource: &str, reply: Result<Reply, ClientError>) -> Result<Payload> {
    match reply {
        Ok(Reply::Ok { payload, warnings }) => {
            warnings
                .iter()
                .for_each(|warning| notice(&format!("palisade {command}: {resource}: {warning}.")));
            Ok(payload)
        }
        Ok(Reply::Refused(refusal)) => Err(anyhow!("{resource}: {}", refusal.info.join(" "))),
        // An engine closes the connection on a command that it does not know.
        Ok(Reply::Unsupported { .. }) | Err(ClientError::Closed { .. }) => Err(anyhow!(
            "{resource}: the engine has exited, or does not support 'palisade {command}'; see its log"
        )),
        Err(error @ ClientError::NotRunning { .. }) => Err(anyhow!(
            "{error}; 'palisade {command}' needs a resource that is up and not served by kernel DRBD"
        )),
        Err(error) => Err(error.into()),
    }
}

pub fn call(resource: &str, request: Request) -> Result<Payload> {
    payload("snapshots view", resource, engines::call(resource, request))
}
