//! Outdates a resource for a peer: runs `drbdadm outdate` of the engine that serves it, and checks the state
//! afterwards.
//!
//! The answer is "outdated" only if every volume is, because the peer goes on writing then.

use palisade_control::{Backend, BackendError, DiskState, ResourceStatus, Role};
use palisade_os::Deadline;

use super::frame::{OutdateResult, Response};
use crate::outdate_peer::verdict::Definite;

/// Outdates `resource` on this node.
pub fn outdate(resource: &str, deadline: Deadline) -> Response {
    if !is_resource_name(resource) {
        return failed("invalid resource name".to_owned());
    }
    work(resource, deadline).unwrap_or_else(|error| failed(error.to_string()))
}

fn work(resource: &str, deadline: Deadline) -> Result<Response, BackendError> {
    let engine = Backend::of(resource, deadline.left())?;
    let output = engine.drbdadm(&["outdate", resource], deadline.left())?;
    let said = [output.stdout.trim(), output.stderr.trim()].join(" ");
    let text = said.split_whitespace().collect::<Vec<_>>().join(" ");
    Ok(match Definite::from_drbdadm(output.code) {
        Some(Definite::Primary) => Response { found: OutdateResult::Primary, text },
        Some(Definite::Inconsistent) => Response { found: OutdateResult::Inconsistent, text },
        Some(Definite::Outdated) => match doubt(engine.status(resource, deadline.left())?.as_ref()) {
            None => Response { found: OutdateResult::Outdated, text },
            Some(doubt) => failed(doubt),
        },
        None => failed(format!("drbdadm outdate failed with exit code {}: {text}", output.code)),
    })
}

/// Why the resource is not outdated although `drbdadm` succeeded. A resource that is down has no status; it was
/// outdated in its metadata.
fn doubt(status: Option<&ResourceStatus>) -> Option<String> {
    let status = status?;
    if status.role == Role::Primary {
        return Some("drbdadm outdate succeeded, but the resource is Primary".to_owned());
    }
    let bad = |state| {
        !matches!(
            state,
            DiskState::Outdated | DiskState::Inconsistent | DiskState::Failed | DiskState::Diskless
        )
    };
    status.devices.iter().find(|device| bad(device.disk_state)).map(|device| {
        format!("drbdadm outdate succeeded, but volume {} is {}", device.volume, device.disk_state)
    })
}

fn failed(text: String) -> Response {
    Response { found: OutdateResult::Failed, text }
}

/// One word that is neither an option nor a list (`all`) for `drbdadm`, and no path.
fn is_resource_name(name: &str) -> bool {
    let ordinary = |c: char| !c.is_control() && !c.is_whitespace() && !matches!(c, '/' | ',' | ':');
    !name.is_empty() && name != "all" && !name.starts_with(['-', '.']) && name.chars().all(ordinary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_resources_reach_drbdadm() {
        for good in ["r0", "ä", "my.db_1", "a;b"] {
            assert!(is_resource_name(good), "{good}");
        }
        for bad in ["", "all", "-d", "../x", "a/0", "a b", "a\nb", "r0,r1", ".x", "a:b"] {
            let answer = outdate(bad, Deadline::after(std::time::Duration::ZERO));
            assert_eq!(answer.text, "invalid resource name", "{bad}");
        }
    }

    #[test]
    fn outdated_is_said_only_when_it_is_true() {
        let text = include_str!("../../../lib/control/tests/data/status-9.2.18.json");
        let mut status = ResourceStatus::read_all(text).unwrap().remove(0);
        assert_eq!(doubt(None), None);
        assert!(doubt(Some(&status)).unwrap().contains("Primary"));
        status.role = Role::Secondary;
        assert!(doubt(Some(&status)).unwrap().contains("UpToDate"));
        for state in [DiskState::Attaching, DiskState::Negotiating, DiskState::Consistent] {
            status.devices[0].disk_state = state;
            assert!(doubt(Some(&status)).is_some(), "{state}");
        }
        status.devices[0].disk_state = DiskState::Outdated;
        assert_eq!(doubt(Some(&status)), None);
    }
}
