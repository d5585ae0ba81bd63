//! Keeps new pods off a lost node, which Kubernetes may still regard as ready.

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{Node, Taint};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use tracing::info;

use crate::topology;

const KEY: &str = "palisade.csi/unreachable";

/// `None` if the host is not in the Kubernetes cluster.
pub async fn find_node(client: &Client, host: &str) -> Result<Option<Node>> {
    let selector = ListParams::default().labels(&format!("{}={host}", topology::NODE));
    let mut nodes = Api::<Node>::all(client.clone()).list(&selector).await?.items;
    ensure!(nodes.len() < 2, "several nodes have the label {}={host}", topology::NODE);
    Ok(nodes.pop())
}

pub async fn set(client: &Client, host: &str, is_wanted: bool) -> Result<()> {
    while let Some(mut node) = find_node(client, host).await? {
        let mut taints = node.spec.take().and_then(|spec| spec.taints).unwrap_or_default();
        if taints.iter().any(|taint| taint.key == KEY) == is_wanted {
            break;
        }
        taints.retain(|taint| taint.key != KEY);
        taints.extend(is_wanted.then(|| Taint {
            key: KEY.to_owned(),
            effect: "NoSchedule".to_owned(),
            ..Taint::default()
        }));
        // A patch replaces the whole list. The version keeps it from dropping a taint that was added meanwhile.
        let patch = Patch::Merge(
            json!({ "metadata": { "resourceVersion": node.resource_version() }, "spec": { "taints": taints } }),
        );
        match Api::<Node>::all(client.clone()).patch(&node.name_any(), &PatchParams::default(), &patch).await
        {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            result => {
                result?;
                info!("{host}: {} the taint {KEY}", if is_wanted { "set" } else { "removed" });
                break;
            }
        }
    }
    Ok(())
}
