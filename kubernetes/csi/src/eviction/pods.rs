//! Finds the pods that use a volume, and decides which may be deleted.

use std::collections::BTreeSet;

use anyhow::Result;
use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::{Api, Client, ResourceExt};
use tracing::info;

use crate::DRIVER;

/// With the value `false`, a pod is never evicted.
const OPT_OUT: &str = "palisade.csi/evict";

/// A running pod.
pub struct User {
    pod: Pod,
    /// The IDs of its persistent volumes; `None` for one of another driver.
    volumes: Vec<Option<String>>,
}

/// A pending pod is left out, because its node may only be attaching the volume.
pub async fn on(client: &Client, node: &str) -> Result<Vec<User>> {
    let selector = ListParams::default().fields(&format!("spec.nodeName={node},status.phase=Running"));
    let pods = Api::<Pod>::all(client.clone()).list(&selector).await?;
    try_join_all(pods.items.into_iter().map(|pod| User::of(client, pod))).await
}

/// The users of a volume, or none if one of them has to stay. `exclusive` are the volumes that a roster protects.
pub fn evictable<'u>(users: &'u [User], id: &str, exclusive: &BTreeSet<String>) -> Vec<&'u User> {
    let users: Vec<&User> =
        users.iter().filter(|user| user.volumes.iter().flatten().any(|own| own == id)).collect();
    if users.iter().all(|user| user.can_move(exclusive)) { users } else { Vec::new() }
}

impl User {
    async fn of(client: &Client, pod: Pod) -> Result<Self> {
        let mut volumes = Vec::new();
        for volume in pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default() {
            if !ends_with_pod(volume) {
                volumes.push(volume_id(client, &pod, volume).await?);
            }
        }
        Ok(Self { pod, volumes })
    }

    fn can_move(&self, exclusive: &BTreeSet<String>) -> bool {
        let controller = self.pod.owner_references().iter().find(|owner| owner.controller == Some(true));
        controller.is_some_and(|owner| owner.kind != "DaemonSet")
            && self.pod.annotations().get(OPT_OUT).is_none_or(|value| value != "false")
            && self.volumes.iter().all(|id| id.as_ref().is_some_and(|id| exclusive.contains(id)))
    }

    /// With `force`, Kubernetes does not wait for the kubelet.
    pub async fn delete(&self, client: &Client, force: bool, why: &str) -> Result<()> {
        let (namespace, name) = (self.pod.namespace().unwrap_or_default(), self.pod.name_any());
        let parameters = DeleteParams {
            grace_period_seconds: force.then_some(0),
            // Its successor in a StatefulSet has the same name.
            preconditions: Some(Preconditions { uid: self.pod.uid(), resource_version: None }),
            ..DeleteParams::default()
        };
        match Api::<Pod>::namespaced(client.clone(), &namespace).delete(&name, &parameters).await {
            Ok(_) => info!("evicted pod {namespace}/{name}: {why}"),
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

fn ends_with_pod(
    Volume { config_map, secret, projected, downward_api, empty_dir, image, .. }: &Volume,
) -> bool {
    config_map.is_some()
        || secret.is_some()
        || projected.is_some()
        || downward_api.is_some()
        || empty_dir.is_some()
        || image.is_some()
}

async fn volume_id(client: &Client, pod: &Pod, volume: &Volume) -> Result<Option<String>> {
    let claim = match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => claim.claim_name.clone(),
        (None, Some(_)) => format!("{}-{}", pod.name_any(), volume.name),
        (None, None) => return Ok(None),
    };
    let claims =
        Api::<PersistentVolumeClaim>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
    let Some(name) = claims.get_opt(&claim).await?.and_then(|claim| claim.spec?.volume_name) else {
        return Ok(None);
    };
    let source =
        Api::<PersistentVolume>::all(client.clone()).get_opt(&name).await?.and_then(|found| found.spec?.csi);
    Ok(source.filter(|source| source.driver == DRIVER).map(|source| source.volume_handle))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

    use super::*;

    fn user(owner: Option<&str>, volumes: &[Option<&str>]) -> User {
        let mut pod = Pod::default();
        pod.owner_references_mut().extend(owner.map(|kind| OwnerReference {
            kind: kind.to_owned(),
            controller: Some(true),
            ..OwnerReference::default()
        }));
        User { pod, volumes: volumes.iter().map(|id| id.map(str::to_owned)).collect() }
    }

    #[test]
    fn one_pod_that_has_to_stay_keeps_all_users_of_its_volume() {
        let (set, own, exclusive) = (Some("StatefulSet"), Some("a"), ["a".to_owned(), "b".to_owned()].into());
        let mut opted_out = user(set, &[own]);
        opted_out.pod.annotations_mut().insert(OPT_OUT.to_owned(), "false".to_owned());
        for (case, other, count) in [
            ("two volumes", user(set, &[own, Some("b")]), 2),
            ("unrelated", user(None, &[None]), 1),
            ("another driver", user(set, &[own, None]), 0),
            ("shared", user(set, &[own, Some("shared")]), 0),
            ("no controller", user(None, &[own]), 0),
            ("DaemonSet", user(Some("DaemonSet"), &[own]), 0),
            ("opted out", opted_out, 0),
        ] {
            assert_eq!(evictable(&[user(set, &[own]), other], "a", &exclusive).len(), count, "{case}");
        }
    }
}
