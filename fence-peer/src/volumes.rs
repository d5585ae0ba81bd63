//! Whether this node's own data is good enough to have a peer shot: every volume must be UpToDate.
//!
//! The state comes from the engine that serves the resource, in the way that is safe while the engine waits for
//! the handler.

use std::time::Duration;

use palisade_control::{BackendError, DiskState, ResourceStatus};
use palisade_pacemaker::Environment;
use palisade_pacemaker::handler::Generation;

use crate::host::Host;

/// Why this node does not count as UpToDate.
#[derive(Debug, thiserror::Error)]
pub enum VolumesError {
    /// 8.4 named no volume.
    #[error("DRBD_MINOR is missing or invalid; run this program as a DRBD handler.")]
    NoMinors,
    /// No resource.
    #[error("DRBD_RESOURCE is not set; run this program as a DRBD handler.")]
    NoResource,
    /// The engine does not answer.
    #[error("Cannot get the status of resource {resource}: {source}.")]
    Status {
        /// The resource.
        resource: String,
        /// Why.
        source: BackendError,
    },
    /// The resource is down.
    #[error("Resource {0} has no volumes on this node, or is not up.")]
    Down(String),
    /// A volume that DRBD named is not there.
    #[error("Minor {0} from the handler environment is not configured.")]
    Missing(u32),
    /// A volume is not UpToDate.
    #[error("Minor {minor} is {state}, not UpToDate; refusing to fence the peer.")]
    NotUpToDate {
        /// The volume.
        minor: u32,
        /// Its state.
        state: DiskState,
    },
}

/// Succeeds if every volume of the call is UpToDate on this node; gives the whole state.
pub fn all_up_to_date(
    environment: &Environment,
    host: &Host,
    limit: Duration,
) -> Result<ResourceStatus, VolumesError> {
    let minors = environment.minors();
    let resource = environment.resource().ok_or(VolumesError::NoResource)?;
    if minors.is_empty() && environment.generation() == Some(Generation::Eight) {
        return Err(VolumesError::NoMinors);
    }
    let status = (host.status)(resource, &minors, limit)
        .map_err(|source| VolumesError::Status { resource: resource.to_owned(), source })?
        .filter(|status| !status.devices.is_empty())
        .ok_or_else(|| VolumesError::Down(resource.to_owned()))?;
    if let Some(minor) = minors.iter().find(|minor| !status.devices.iter().any(|d| d.minor == **minor)) {
        return Err(VolumesError::Missing(*minor));
    }
    match status.devices.iter().find(|device| device.disk_state != DiskState::UpToDate) {
        Some(bad) => Err(VolumesError::NotUpToDate { minor: bad.minor, state: bad.disk_state }),
        None => Ok(status),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::peers::tests::host;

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

    fn ask(resource: &str, vars: &[(&str, &str)]) -> Result<ResourceStatus, VolumesError> {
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
        assert!(matches!(ask("r0", &[("DRBD_MINOR", "0 77")]), Err(VolumesError::Missing(77))));
        let error = ask("inconsistent", &nine).unwrap_err().to_string();
        assert!(error.starts_with("Minor 0 is Inconsistent, not UpToDate"), "{error}");
        assert!(matches!(ask("empty", &nine), Err(VolumesError::Down(_))));
        assert!(matches!(ask("down", &nine), Err(VolumesError::Down(_))));
        assert!(matches!(ask("", &nine), Err(VolumesError::NoResource)));
        assert!(matches!(ask("r0", &[("DRBD_PEER", "bob")]), Err(VolumesError::NoMinors)));
    }
}
