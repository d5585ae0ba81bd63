//! Why a volume for which the roster is enabled does not have the guarantee.

use palisade_control::{DeviceStatus, Guarantee, ResourceStatus};

use super::{Level, Trouble, trouble};

pub(super) fn missing(resource: &ResourceStatus, device: &DeviceStatus) -> Option<Trouble> {
    let (level, why, remedy) = match device.guarantee? {
        Guarantee::InForce => return None,
        Guarantee::Waiting => (
            Level::Busy,
            "it begins when all nodes are connected and all replicas are equal".to_owned(),
            None,
        ),
        Guarantee::UnsuitableOptions => {
            let why = "it needs protocol C and 'quorum majority', and rules out 'allow-two-primaries', 'fencing', \
                       'quorum-minimum-redundancy', 'tiebreaker no' and 'allow-remote-read no'";
            (Level::Weak, why.to_owned(), Some(format!("palisade drbdadm dump {}", resource.name)))
        }
        Guarantee::UnsuitablePeer(id) => {
            let peer = &resource.connections.iter().find(|peer| peer.peer_node_id == id)?.name;
            let why = format!(
                "{peer} runs without the roster. Upgrade Palisade there, set 'roster = true' in \
                 /etc/palisade/palisade.toml, and restart the resource"
            );
            (Level::Weak, why, None)
        }
    };
    let about = format!("{}/{}", resource.name, device.volume);
    let text = format!("The guarantee does not apply: {why}.");
    Some(trouble(level, &about, "no guarantee", text, remedy.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_that_wants_the_roster_and_lacks_it_is_a_trouble() {
        let json = r#"[{"name": "r0", "node-id": 0, "role": "Secondary", "devices": [{"volume": 0, "minor": 0, "disk-state":
            "UpToDate"}], "connections": [{"peer-node-id": 1, "name": "bob", "connection-state": "Connected", "peer-role":
            "Secondary"}]}]"#;
        let resource = ResourceStatus::read_all(json).unwrap().remove(0);
        let text = |guarantee| {
            missing(&resource, &DeviceStatus { guarantee, ..resource.devices[0].clone() })
                .map(|found| found.text)
        };
        assert_eq!([text(None), text(Some(Guarantee::InForce))], [None, None]);
        assert!(text(Some(Guarantee::UnsuitablePeer(1))).unwrap().contains("bob runs without the roster"));
        assert!(text(Some(Guarantee::UnsuitableOptions)).unwrap().contains("quorum majority"));
    }
}
