//! Whether this node's own data is good enough to have a peer shot: every volume must be UpToDate.
//!
//! The state comes from the engine that serves the resource, in the way that is safe while the engine waits for
//! the handler.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use palisade_control::{DiskState, ResourceStatus};
use palisade_pacemaker::Environment;
use palisade_pacemaker::handler::Generation;

use crate::host::Host;

/// Succeeds if every volume of the call is UpToDate on this node; gives the whole state.
pub fn all_up_to_date(
    environment: &Environment,
    host: &Host,
    limit: Duration,
) -> anyhow::Result<ResourceStatus> {
    let minors = environment.minors();
    let resource =
        environment.resource().context("DRBD_RESOURCE is not set; run this program as a DRBD handler.")?;
    if minors.is_empty() && environment.generation() == Some(Generation::Eight) {
        bail!("DRBD_MINOR is missing or invalid; run this program as a DRBD handler.");
    }
    let status = (host.status)(resource, &minors, limit)
        .map_err(|error| anyhow!("Cannot get the status of resource {resource}: {error}."))?
        .filter(|status| !status.devices.is_empty())
        .with_context(|| format!("Resource {resource} has no volumes on this node, or is not up."))?;
    if let Some(minor) = minors.iter().find(|minor| !status.devices.iter().any(|d| d.minor == **minor)) {
        bail!("Minor {minor} from the handler environment is not configured.");
    }
    match status.devices.iter().find(|device| device.disk_state != DiskState::UpToDate) {
        Some(bad) => {
            bail!("Minor {} is {}, not UpToDate; refusing to fence the peer.", bad.minor, bad.disk_state)
        }
        None => Ok(status),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::peers::tests::host;
    use palisade_control::BackendError;

    const LIMIT: Duration = Duration::from_secs(1);

    pub(crate) fn recorded(
        name: &str,
        _minors: &[u32],
        _limit: Duration,
    ) -> Result<Option<ResourceStatus>, BackendError> {
        let text = include_str!("../../lib/control/tests/data/status-9.2.18.json");
        let mut all = ResourceStatus::read_all(text).unwrap();
        let mut status = all.remove(0);
        match name {
            "r0" => {}
            "inconsistent" => status.devices[0].disk_state = DiskState::Inconsistent,
            "empty" => status.devices.clear(),
            _ => return Ok(None),
        }
        Ok(Some(status))
    }

    fn ask(resource: &str, vars: &[(&str, &str)]) -> anyhow::Result<ResourceStatus> {
        let mut host = host("alice");
        host.status = recorded;
        let vars = [vars, &[("DRBD_RESOURCE", resource)]].concat();
        all_up_to_date(&Environment::from_vars(vars), &host, LIMIT)
    }

    #[test]
    fn every_volume_must_be_there_and_up_to_date() {
        let nine = [("DRBD_PEER_NODE_ID", "1"), ("DRBD_MINOR", "0")];
        assert!(ask("r0", &nine).is_ok());
        assert!(ask("r0", &nine[..1]).is_ok());
        for (resource, vars, start) in [
            ("r0", &[("DRBD_MINOR", "0 77")][..], "Minor 77 from the handler environment is not configured"),
            ("inconsistent", &nine, "Minor 0 is Inconsistent, not UpToDate"),
            ("empty", &nine, "Resource empty has no volumes"),
            ("down", &nine, "Resource down has no volumes"),
            ("", &nine, "DRBD_RESOURCE is not set"),
            ("r0", &[("DRBD_PEER", "bob")], "DRBD_MINOR is missing or invalid"),
        ] {
            let error = ask(resource, vars).unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
