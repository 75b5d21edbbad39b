//! The pod resources API (`v1`), which tells monitoring agents and network plugins which container
//! has which device (upstream `pkg/kubelet/apis/podresources`).
//!
//! A machine has only one socket for this API. If several agents share a machine, the agent that
//! serves device plugins also serves this socket.

mod messages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Container, Pod};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::kubelet_plugin::Empty;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::{PodExt as _, is_sidecar};
use kontiki_agent_volumes::kubelet_dir::{POD_RESOURCES, SOCKET};
use tokio::net::UnixListener;
use tonic::Status;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;

use self::messages::{
    AllocatableResponse, CdiDevice, ClaimResource, ContainerResources, Devices, DynamicResource,
    GetRequest, GetResponse, ListResponse, PodResources,
};
use super::grpc_socket::{self, Request, Response};
use super::plugins::{ContainerDevices, DevicePlugins};
use super::{PreparedClaim, container_claims};

/// Clients keep their connection for as long as they run.
const CONNECTION_LIFETIME: Duration = Duration::MAX;

/// What the API's responses are made from.
pub struct PodResourcesDeps {
    pub node: Arc<NodeInfo>,
    pub cache: Arc<ObjectCache>,
    pub device_plugins: Arc<DevicePlugins>,
    /// The kubelet's root directory, below which the socket is created.
    pub kubelet_dir: PathBuf,
    /// Whether the pod with a uid has been admitted and has not terminated.
    pub is_admitted: Box<dyn Fn(&str) -> bool + Send + Sync>,
}

/// Serves the API whenever this agent serves device plugins, until the agent stops.
pub async fn serve(deps: Arc<PodResourcesDeps>) {
    let socket = deps.kubelet_dir.join(POD_RESOURCES).join(SOCKET);
    let shared = Arc::clone(&deps);
    let handler = move |request: Request| -> BoxFuture<'static, Response> {
        Box::pin(handle(Arc::clone(&shared), request))
    };
    let mut has_warned = false;
    loop {
        deps.device_plugins.wait_until_serving(true).await;
        // An earlier agent may have left its socket.
        let _ = fs::remove_file(&socket);
        match UnixListener::bind(&socket) {
            Ok(listener) => tokio::select! {
                () = grpc_socket::serve(&listener, &socket, CONNECTION_LIFETIME, &handler) => {}
                () = deps.device_plugins.wait_until_serving(false) => {}
            },
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, socket = %socket.display(), "failed to serve the pod resources API");
                }
                tokio::time::sleep(grpc_socket::PERIOD).await;
            }
        }
    }
}

async fn handle(deps: Arc<PodResourcesDeps>, request: Request) -> Response {
    match request.uri().path() {
        messages::LIST => unary(deps, request, list).await,
        messages::GET_ALLOCATABLE_RESOURCES => unary(deps, request, allocatable).await,
        messages::GET => unary(deps, request, get).await,
        other => Status::unimplemented(format!("unknown method {other}")).into_http(),
    }
}

async fn unary<Q, A>(
    deps: Arc<PodResourcesDeps>,
    request: Request,
    method: fn(&PodResourcesDeps, Q) -> Result<A, Status>,
) -> Response
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + 'static,
{
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        std::future::ready(method(&deps, request.into_inner()).map(tonic::Response::new))
    });
    let mut grpc = Grpc::new(ProstCodec::<A, Q>::default());
    grpc.unary(service, request).await
}

fn list(deps: &PodResourcesDeps, _: Empty) -> Result<ListResponse, Status> {
    let pods = active_pods(deps).map(|pod| pod_resources(&deps.node, &pod)).collect();
    Ok(ListResponse { pods })
}

fn allocatable(deps: &PodResourcesDeps, _: Empty) -> Result<AllocatableResponse, Status> {
    let devices = deps.device_plugins.healthy_devices().into_iter().map(device).collect();
    Ok(AllocatableResponse { devices })
}

fn get(deps: &PodResourcesDeps, request: GetRequest) -> Result<GetResponse, Status> {
    let GetRequest { pod_name, pod_namespace } = request;
    // The status code and the message match the kubelet's.
    let pod = active_pods(deps)
        .find(|pod| pod.name() == pod_name && pod.namespace() == pod_namespace)
        .ok_or_else(|| {
            Status::unknown(format!("pod {pod_name} in namespace {pod_namespace} not found"))
        })?;
    Ok(GetResponse { pod: Some(pod_resources(&deps.node, &pod)) })
}

/// The admitted pods that have not terminated.
fn active_pods(deps: &PodResourcesDeps) -> impl Iterator<Item = Arc<Pod>> {
    deps.cache.desired_pods().into_values().filter(|pod| (deps.is_admitted)(pod.uid()))
}

/// Describes the devices of a pod. Init containers other than sidecars are left out, because later
/// containers reuse their devices.
fn pod_resources(node: &NodeInfo, pod: &Pod) -> PodResources {
    let prepared = super::read(node, pod.uid());
    let resources = |container: &Container| ContainerResources {
        name: container.name.clone(),
        devices: ContainerDevices::read(node, pod, &container.name).ids().map(device).collect(),
        dynamic_resources: dynamic_resources(&prepared, pod, container),
    };
    let sidecars = pod.init_containers().iter().filter(|container| is_sidecar(container));
    PodResources {
        name: pod.name().to_owned(),
        namespace: pod.namespace().to_owned(),
        containers: sidecars.chain(&pod.spec().containers).map(resources).collect(),
    }
}

/// A kubelet sends one entry for each device.
fn device((resource_name, id): (String, String)) -> Devices {
    Devices { resource_name, device_ids: vec![id] }
}

/// The claims that a container refers to, each with all of its devices.
fn dynamic_resources(
    prepared: &[PreparedClaim],
    pod: &Pod,
    container: &Container,
) -> Vec<DynamicResource> {
    let entries: BTreeSet<&str> =
        container_claims(pod, container).into_iter().map(|(entry, _)| entry).collect();
    // Two entries of a pod can refer to the same claim.
    let parts: BTreeMap<_, _> = prepared
        .iter()
        .filter(|part| entries.contains(part.entry.as_str()))
        .map(|part| ((&part.name, &part.driver), part))
        .collect();
    let mut claims = BTreeMap::new();
    for part in parts.into_values() {
        let claim = claims.entry(&part.name).or_insert_with(|| DynamicResource {
            claim_name: part.name.clone(),
            claim_namespace: part.namespace.clone(),
            claim_resources: Vec::new(),
        });
        claim.claim_resources.extend(part.devices.iter().map(|device| ClaimResource {
            cdi_devices: device.ids.iter().map(|id| CdiDevice { name: id.clone() }).collect(),
            driver_name: part.driver.clone(),
            pool_name: device.pool.clone(),
            device_name: device.name.clone(),
            share_id: device.share_id.clone(),
        }));
    }
    claims.into_values().collect()
}
