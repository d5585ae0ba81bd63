//! Keeps the volumes' pods off a node that has left the group. The kubelet adds its label, but never removes it.

use anyhow::Result;
use k8s_openapi::api::core::v1::Node;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use palisade_api::call;
use palisade_api::types::MemberRole;
use serde_json::json;
use tracing::info;

use crate::calls::blocking;
use crate::{manager, topology};

/// Does nothing unless this node leads the managers, and so has the current members.
pub async fn update(client: &Client) -> Result<()> {
    let group = blocking(|| manager::send(&call::known_group())).await?;
    let leader = group.members.iter().find(|member| member.role == MemberRole::Leader);
    // A node that has left leads a group of its own.
    if group.members.len() < 2 || leader.is_none_or(|leader| leader.fingerprint != group.fingerprint) {
        return Ok(());
    }
    let api = Api::<Node>::all(client.clone());
    for node in api.list(&ListParams::default().labels(topology::NODE)).await? {
        let is_member =
            group.members.iter().any(|member| node.labels().get(topology::NODE) == Some(&member.name));
        if is_member != node.labels().contains_key(topology::MEMBER) {
            let patch =
                json!({ "metadata": { "labels": { topology::MEMBER: is_member.then_some("true") } } });
            api.patch(&node.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
            info!(
                "{}: {} the label {}",
                node.name_any(),
                if is_member { "set" } else { "removed" },
                topology::MEMBER
            );
        }
    }
    Ok(())
}
