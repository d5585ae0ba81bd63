//! A volume that does not meet its policy or has a conflict in the record, and what an unfinished rebuild has left on this node.

use std::collections::BTreeMap;

use palisade_api::call;
use palisade_conf::view::{HostView, PeerView};
use palisade_node::{manager, stale_disk};
use palisade_record::job::State;
use palisade_record::volume::Volume;
use palisade_remote::catalog;
use palisade_volume::config::is_local;

use crate::problem::{Level, Problem, problem};

pub fn problems(volumes: &[Volume], views: &[HostView]) -> Vec<Problem> {
    [unmet(volumes, views), conflicts(volumes), failed_rebuilds(volumes), old_disks(volumes)].concat()
}

fn unmet(volumes: &[Volume], views: &[HostView]) -> Vec<Problem> {
    let views: BTreeMap<&String, &HostView> = views.iter().map(|view| (&view.resource, view)).collect();
    let domains = std::cell::LazyCell::new(|| {
        manager::peek(&call::known_group()).map_or_default(|group| catalog::domains(&group.members))
    });
    let of = |volume @ Volume { name, policy, nodes, .. }: &Volume| {
        let (wanted, own) = (policy.as_ref()?.replicas, nodes.iter().find(|node| is_local(node))?);
        // A second site does not count, and cannot judge.
        let view = views.get(name).filter(|view| !view.peers.iter().all(PeerView::is_asynchronous))?;
        let peers = view
            .peers
            .iter()
            .filter(|peer| !peer.diskless && !peer.is_asynchronous())
            .map(|peer| peer.host_name().to_owned());
        let replicas: Vec<String> =
            peers.chain(view.volumes.iter().any(|one| one.disk.is_some()).then(|| own.clone())).collect();
        let found = domains.count(&replicas);
        let text =
            format!("Its policy asks for replicas in {wanted} failure domains, but they are in {found}.");
        (found < wanted && !catalog::is_stale(volume)).then(|| {
            problem(
                Level::Weak,
                name,
                &format!("replicas in {found} of {wanted} domains; see 'palisade volume rebuild'"),
                text,
                vec![format!("palisade volume rebuild {name}")],
            )
        })
    };
    volumes.iter().filter_map(of).collect()
}

fn conflicts(volumes: &[Volume]) -> Vec<Problem> {
    let own = volumes.iter().filter(|one| one.nodes.iter().any(|node| is_local(node)));
    own.flat_map(|one| [policy_conflict(one), tags_conflict(one)]).flatten().collect()
}

fn policy_conflict(Volume { name, policy, policy_conflict, .. }: &Volume) -> Option<Problem> {
    policy_conflict.then(|| {
        let option =
            policy.as_ref().map_or("--off".to_owned(), |policy| format!("--replicas {}", policy.replicas));
        let text = format!(
            "The two sides of a partition set different policies for {name}, and one was dropped. 'palisade volume policy {name}' shows the one that stays; confirm or change it."
        );
        let remedy = format!("palisade volume policy {name} {option}");
        let short = "conflicting policies; set one with 'palisade volume policy'";
        problem(Level::Weak, name, short, text, vec![remedy])
    })
}

fn tags_conflict(Volume { name, tags_conflict, .. }: &Volume) -> Option<Problem> {
    tags_conflict.then(|| {
        let text = format!(
            "The two sides of a partition set different tags for {name}, and those of one side were dropped. Confirm or change the others with 'PUT /v1/volumes/{name}/tags'; see api.md."
        );
        problem(Level::Weak, name, "conflicting tags; set them through the API", text, Vec::new())
    })
}

fn old_disks(volumes: &[Volume]) -> Vec<Problem> {
    let of = |Volume { name, nodes, old_disks, .. }: &Volume| {
        let path = &old_disks
            .iter()
            .find(|disk| {
                is_local(&disk.node)
                    && !nodes.contains(&disk.node)
                    && stale_disk::is_complete(disk.path.as_ref())
            })?
            .path;
        let text = format!(
            "{path} has {name} as it was when this node was lost, and stays until 'palisade volume rebuild {name}' has succeeded. If no current copy survives, see volumes-reference.md before you force one."
        );
        Some(problem(
            Level::Weak,
            "manager",
            "old copy",
            text,
            vec![format!("palisade volume rebuild {name}")],
        ))
    };
    volumes.iter().filter_map(of).collect()
}

/// The automatic rebuilds whose last job has failed on this node.
fn failed_rebuilds(volumes: &[Volume]) -> Vec<Problem> {
    let jobs = std::cell::LazyCell::new(|| manager::peek(&call::jobs()).unwrap_or_default());
    let of = |Volume { name, .. }: &Volume| {
        let job = jobs.iter().rfind(|job| job.command == format!("volume rebuild {name}"))?;
        let text = format!(
            "The rebuild of {name} has failed, and is retried later; see 'palisade job show {}'.",
            job.id
        );
        (job.state == State::Failed && is_local(&job.node)).then(|| {
            problem(
                Level::Weak,
                "manager",
                "rebuild failed",
                text,
                vec![format!("palisade volume rebuild {name}")],
            )
        })
    };
    volumes.iter().filter(|volume| volume.rebuilding).filter_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicts_are_reported_on_the_nodes_of_the_volume() {
        let volume = |node: String| Volume {
            nodes: [node].into(),
            policy_conflict: true,
            tags_conflict: true,
            ..Volume::default()
        };
        assert_eq!(conflicts(&[volume(palisade_os::hostname())]).len(), 2);
        assert!(conflicts(&[volume("elsewhere".to_owned())]).is_empty());
    }
}
