//! The node service. The mount table and the engines' roles are its only state.

pub mod cleanup;
mod filesystem;
mod health;
mod mounts;
mod publish;
mod stage;
mod usage;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tonic::{Request, Response};
use tracing::warn;

use crate::calls::Calls;
use crate::catalog::{Catalog, Owned};
use crate::proto::node_service_capability::{self as capability, rpc};
use crate::proto::*;
use crate::request::{check_complete, path, required};
use crate::{Reply, Result, topology};

/// A call can wait for a suspended volume, so this is only below the number of tokio's threads.
const RUNNING_MAX: usize = 400;

pub struct Service {
    catalog: Catalog,
    calls: Calls,
    broken: Mutex<BTreeSet<String>>,
}

impl Service {
    pub fn new(catalog: Catalog) -> Self {
        Self { catalog, calls: Calls::new(RUNNING_MAX), broken: Mutex::default() }
    }

    /// The volumes that were broken on this node at their last [`Self::probe`].
    pub fn broken(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.broken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a volume is broken on this node. It takes the lock, because probing a mount makes it busy.
    pub async fn probe(&self, volume: Owned) -> Result<bool> {
        let id = volume.id().to_owned();
        let is_broken = self.calls.exclusive(&id, move |_| health::is_broken(&volume)).await?;
        if !is_broken {
            self.broken().remove(&id);
        } else if self.broken().insert(id.clone()) {
            warn!("the mounts of '{id}' have failed, so its pods need to be replaced");
        }
        Ok(is_broken)
    }
}

#[tonic::async_trait]
impl node_server::Node for Service {
    async fn node_get_capabilities(
        self: Arc<Self>,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Reply<NodeGetCapabilitiesResponse> {
        let kinds = [
            rpc::Type::StageUnstageVolume,
            rpc::Type::GetVolumeStats,
            rpc::Type::ExpandVolume,
            rpc::Type::VolumeCondition,
        ];
        let capabilities = kinds.map(|kind| NodeServiceCapability {
            r#type: Some(capability::Type::Rpc(capability::Rpc { r#type: kind.into() })),
        });
        Ok(NodeGetCapabilitiesResponse { capabilities: capabilities.into() }.into())
    }

    /// It fails on a host without a manager, which therefore gets no pods with volumes.
    async fn node_get_info(self: Arc<Self>, _: Request<NodeGetInfoRequest>) -> Reply<NodeGetInfoResponse> {
        crate::calls::blocking(|| crate::manager::send(&palisade_api::call::volumes())).await?;
        let node_id = palisade_os::hostname();
        let accessible_topology = Some(topology::of_node(node_id.clone()));
        Ok(NodeGetInfoResponse { node_id, max_volumes_per_node: 0, accessible_topology }.into())
    }

    async fn node_stage_volume(
        self: Arc<Self>,
        request: Request<NodeStageVolumeRequest>,
    ) -> Reply<NodeStageVolumeResponse> {
        let (request, catalog) = (request.into_inner(), self.catalog.clone());
        let id = required("volume_id", &request.volume_id)?;
        let staging = path("staging_target_path", &request.staging_target_path)?;
        check_complete(request.volume_capability.as_slice())?;
        let capability = request.volume_capability.unwrap_or_default();
        self.calls
            .exclusive(&id, move |id| stage::stage(&catalog.known_volume(id)?, &staging, &capability))
            .await?;
        Ok(NodeStageVolumeResponse {}.into())
    }

    async fn node_unstage_volume(
        self: Arc<Self>,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Reply<NodeUnstageVolumeResponse> {
        let (request, catalog) = (request.into_inner(), self.catalog.clone());
        let id = required("volume_id", &request.volume_id)?;
        let staging = path("staging_target_path", &request.staging_target_path)?;
        self.calls.exclusive(&id, move |id| stage::unstage(&catalog, id, &staging)).await?;
        Ok(NodeUnstageVolumeResponse {}.into())
    }

    async fn node_publish_volume(
        self: Arc<Self>,
        request: Request<NodePublishVolumeRequest>,
    ) -> Reply<NodePublishVolumeResponse> {
        let (request, catalog) = (request.into_inner(), self.catalog.clone());
        let id = required("volume_id", &request.volume_id)?;
        let publication = publish::Publication::of(request)?;
        self.calls.exclusive(&id, move |id| publication.publish(&catalog.known_volume(id)?)).await?;
        Ok(NodePublishVolumeResponse {}.into())
    }

    async fn node_unpublish_volume(
        self: Arc<Self>,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Reply<NodeUnpublishVolumeResponse> {
        let (request, catalog) = (request.into_inner(), self.catalog.clone());
        let id = required("volume_id", &request.volume_id)?;
        let target = path("target_path", &request.target_path)?;
        self.calls.exclusive(&id, move |id| publish::unpublish(&catalog, id, &target)).await?;
        Ok(NodeUnpublishVolumeResponse {}.into())
    }

    async fn node_get_volume_stats(
        self: Arc<Self>,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Reply<NodeGetVolumeStatsResponse> {
        let (request, catalog) = (request.into_inner(), self.catalog.clone());
        let (id, path) =
            (required("volume_id", &request.volume_id)?, required("volume_path", &request.volume_path)?);
        self.calls
            .exclusive(&id, move |id| usage::statistics(&catalog.known_volume(id)?, path.as_ref()))
            .await
            .map(Response::new)
    }

    async fn node_expand_volume(
        self: Arc<Self>,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Reply<NodeExpandVolumeResponse> {
        let (request, catalog) = (request.into_inner(), self.catalog.clone());
        let id = required("volume_id", &request.volume_id)?;
        required("volume_path", &request.volume_path)?;
        let capacity_bytes =
            self.calls.exclusive(&id, move |id| usage::expand(&catalog.known_volume(id)?, &request)).await?;
        Ok(NodeExpandVolumeResponse { capacity_bytes }.into())
    }
}
