//! The identity service.

use std::sync::Arc;

use palisade_api::call;
use tonic::Request;

use crate::proto::plugin_capability::{self as capability, Type, service, volume_expansion};
use crate::proto::*;
use crate::{DRIVER, Reply, calls, manager};

pub struct Service;

#[tonic::async_trait]
impl identity_server::Identity for Service {
    async fn get_plugin_info(
        self: Arc<Self>,
        _: Request<GetPluginInfoRequest>,
    ) -> Reply<GetPluginInfoResponse> {
        let (name, vendor_version) = (DRIVER.to_owned(), palisade_os::version!().to_owned());
        Ok(GetPluginInfoResponse { name, vendor_version, ..Default::default() }.into())
    }

    async fn get_plugin_capabilities(
        self: Arc<Self>,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Reply<GetPluginCapabilitiesResponse> {
        let service = |kind: service::Type| Type::Service(capability::Service { r#type: kind.into() });
        let kinds = [
            service(service::Type::ControllerService),
            service(service::Type::VolumeAccessibilityConstraints),
            Type::VolumeExpansion(capability::VolumeExpansion {
                r#type: volume_expansion::Type::Online.into(),
            }),
        ];
        let capabilities = kinds.map(|kind| PluginCapability { r#type: Some(kind) }).into();
        Ok(GetPluginCapabilitiesResponse { capabilities }.into())
    }

    /// An error would make the sidecars exit, while the manager may only be starting.
    async fn probe(self: Arc<Self>, _: Request<ProbeRequest>) -> Reply<ProbeResponse> {
        let ready = calls::blocking(|| manager::send(&call::volumes())).await.is_ok();
        Ok(ProbeResponse { ready: Some(ready) }.into())
    }
}
