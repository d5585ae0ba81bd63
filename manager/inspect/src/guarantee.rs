//! Why a volume does not have the guarantee. That is advice, not a problem: the volume works as DRBD's would.

use palisade_conf::{HostView, lint};
use palisade_control::{DeviceStatus, Guarantee, ResourceStatus};
use serde::Serialize;

/// A volume without the guarantee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Missing {
    /// The volume, as in `r0/0`.
    pub about: String,
    /// Why, and how to get it.
    pub text: String,
    /// The cause.
    pub cause: Guarantee,
}

/// The volumes of a resource that an engine serves without the guarantee.
#[must_use]
pub fn missing(resource: &ResourceStatus) -> Vec<Missing> {
    let lacks = |device: &DeviceStatus| {
        let cause = device.guarantee?;
        let text = format!("The guarantee does not apply: {}.", why_not(resource, cause)?);
        Some(Missing { about: format!("{}/{}", resource.name, device.volume), text, cause })
    };
    resource.devices.iter().filter_map(lacks).collect()
}

/// What can end the guarantee of a resource that has it, and what to change.
#[must_use]
pub fn caveat(view: &HostView) -> Option<String> {
    let help = lint::unconfirmed_fence(&view.options, &view.handlers)?;
    Some(format!("However, {}; {help}.", lint::UNCONFIRMED_FENCE))
}

fn why_not(resource: &ResourceStatus, guarantee: Guarantee) -> Option<String> {
    let has_remote_replica =
        resource.connections.iter().any(|peer| !peer.peer_devices.iter().any(|device| device.peer_client));
    Some(match guarantee {
        Guarantee::InForce => return None,
        Guarantee::Disabled => {
            "/etc/palisade/palisade.toml had 'roster = false' when the resource was started".to_owned()
        }
        Guarantee::Waiting if super::problem::of(resource).is_empty() => {
            "it takes effect once every node is ready. If this lasts, run 'palisade explain' on the other nodes"
                .to_owned()
        }
        Guarantee::Waiting => {
            "it takes effect once all nodes are connected and all replicas are in sync".to_owned()
        }
        Guarantee::UnsuitableOptions if !has_remote_replica => "the volume has only one replica".to_owned(),
        Guarantee::UnsuitableOptions => {
            "the resource's options are incompatible with it. Run 'palisade config lint' to see which to change"
                .to_owned()
        }
        Guarantee::UnsuitableMetadata => {
            "the metadata is v08. Take the resource down on this node and convert it with 'palisade drbdadm create-md'"
                .to_owned()
        }
        Guarantee::UnsuitablePeer(id) => format!(
            "{} runs kernel DRBD or an older Palisade, or has 'roster = false' in /etc/palisade/palisade.toml",
            resource.connections.iter().find(|peer| peer.peer_node_id == id)?.name
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_engine_s_volume_without_the_guarantee_is_named() {
        let json = r#"[{"name": "r0", "node-id": 0, "role": "Secondary", "devices": [{"volume": 0, "minor": 0, "disk-state":
            "UpToDate"}], "connections": [{"peer-node-id": 1, "name": "bob", "connection-state": "Connected", "peer-role":
            "Secondary"}]}]"#;
        let mut resource = ResourceStatus::read_all(json).unwrap().remove(0);
        let mut text = |guarantee| {
            resource.devices[0].guarantee = guarantee;
            missing(&resource).pop().map(|found| found.text)
        };
        assert_eq!([text(None), text(Some(Guarantee::InForce))], [None, None]);
        assert!(text(Some(Guarantee::UnsuitablePeer(1))).unwrap().contains("bob runs kernel DRBD"));
        assert!(text(Some(Guarantee::UnsuitableOptions)).unwrap().contains("palisade config lint"));
        assert!(text(Some(Guarantee::Waiting)).unwrap().contains("on the other nodes"));
        resource.connections[0].connection_state = palisade_control::ConnectionState::Connecting;
        assert!(missing(&resource)[0].text.contains("once all nodes are connected"));
        resource.devices[0].guarantee = Some(Guarantee::UnsuitableOptions);
        resource.connections.clear();
        assert!(missing(&resource)[0].text.ends_with("the volume has only one replica."));
    }
}
