//! A device plugin provides a device to real containers. The messages are declared here again, from
//! the specification, so that a wrong field number on either side fails the test.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use prost::Message;
use serde_json::{Value, json};
use tokio::net::{UnixListener, UnixStream};

use crate::busybox::{IMAGE, load_busybox, run_in};
use crate::workload::pod;

const DIR: &str = "/var/lib/kubelet/device-plugins";
const POD_RESOURCES: &str = "/var/lib/kubelet/pod-resources/kubelet.sock";
const ENDPOINT: &str = "kontiki-test.sock";
const RESOURCE: &str = "test.kontiki.io/zero";

#[derive(Message)]
struct RegisterRequest {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    endpoint: String,
    #[prost(string, tag = "3")]
    resource_name: String,
}

#[derive(Message)]
struct ListAndWatchResponse {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<Device>,
}

#[derive(Message)]
struct Device {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "2")]
    health: String,
}

#[derive(Message)]
struct AllocateRequest {
    #[prost(message, repeated, tag = "1")]
    container_requests: Vec<ContainerAllocateRequest>,
}

#[derive(Message)]
struct ContainerAllocateRequest {
    #[prost(string, repeated, tag = "1")]
    devices_ids: Vec<String>,
}

#[derive(Message)]
struct AllocateResponse {
    #[prost(message, repeated, tag = "1")]
    container_responses: Vec<ContainerAllocateResponse>,
}

#[derive(Message)]
struct ContainerAllocateResponse {
    #[prost(btree_map = "string, string", tag = "1")]
    envs: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "2")]
    mounts: Vec<Mount>,
    #[prost(message, repeated, tag = "3")]
    devices: Vec<DeviceSpec>,
}

#[derive(Message)]
struct Mount {
    #[prost(string, tag = "1")]
    container_path: String,
    #[prost(string, tag = "2")]
    host_path: String,
}

#[derive(Message)]
struct DeviceSpec {
    #[prost(string, tag = "1")]
    container_path: String,
    #[prost(string, tag = "2")]
    host_path: String,
    #[prost(string, tag = "3")]
    permissions: String,
}

#[derive(Message)]
struct ListPodResourcesResponse {
    #[prost(message, repeated, tag = "1")]
    pod_resources: Vec<PodResources>,
}

#[derive(Message)]
struct PodResources {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "3")]
    containers: Vec<ContainerResources>,
}

#[derive(Message)]
struct ContainerResources {
    #[prost(message, repeated, tag = "2")]
    devices: Vec<ContainerDevices>,
}

#[derive(Message)]
struct AllocatableResourcesResponse {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<ContainerDevices>,
}

#[derive(Message)]
struct ContainerDevices {
    #[prost(string, tag = "1")]
    resource_name: String,
    #[prost(string, repeated, tag = "2")]
    device_ids: Vec<String>,
}

fn grpc_frame(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[0], length.as_slice(), message].concat().into()
}

fn devices() -> ListAndWatchResponse {
    let device = |(id, health): (&str, &str)| Device { id: id.into(), health: health.into() };
    let devices = [("a", "Healthy"), ("b", "Healthy"), ("c", "Unhealthy")];
    ListAndWatchResponse { devices: devices.map(device).into() }
}

fn allocate(request: &AllocateRequest, library: &Path) -> AllocateResponse {
    let ids = request.container_requests[0].devices_ids.join(",");
    let response = ContainerAllocateResponse {
        envs: [("DEVICES".into(), ids)].into(),
        mounts: vec![Mount {
            container_path: "/library".into(),
            host_path: library.to_str().unwrap().into(),
        }],
        devices: vec![DeviceSpec {
            container_path: "/dev/test".into(),
            host_path: "/dev/zero".into(),
            permissions: "rw".into(),
        }],
    };
    AllocateResponse { container_responses: vec![response] }
}

async fn handle(
    request: Request<Incoming>,
    library: PathBuf,
) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = Infallible>>, Infallible> {
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let (message, ends) = match path.as_str() {
        "/v1beta1.DevicePlugin/GetDevicePluginOptions" => (Vec::new(), true),
        "/v1beta1.DevicePlugin/ListAndWatch" => (devices().encode_to_vec(), false),
        "/v1beta1.DevicePlugin/Allocate" => {
            let request = AllocateRequest::decode(body.slice(5..)).unwrap();
            (allocate(&request, &library).encode_to_vec(), true)
        }
        other => panic!("unexpected call of {other}"),
    };
    let trailers = async move {
        if !ends {
            std::future::pending::<()>().await;
        }
        let ok = ("grpc-status".parse().unwrap(), 0.into());
        Frame::trailers(HeaderMap::from_iter([ok]))
    };
    let frames = stream::iter([Frame::data(grpc_frame(&message))]).chain(stream::once(trailers));
    let response = Response::builder().header("content-type", "application/grpc");
    Ok(response.body(StreamBody::new(frames.map(Ok))).unwrap())
}

/// Gives this thread, and the processes that it starts, an empty kubelet directory. Only one agent
/// of a machine can serve the real one. The engine does not see the agent's mounts then, so pods
/// must have no volumes.
fn use_private_kubelet_dir() {
    let dir = Path::new(DIR).parent().unwrap();
    let none = None::<&str>;
    std::fs::create_dir_all(dir).unwrap();
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(none, "/", none, MsFlags::MS_SLAVE | MsFlags::MS_REC, none).unwrap();
    mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), none).unwrap();
}

/// Starts the plugin and registers it, as a real one does whenever there is a new `kubelet.sock`.
async fn start_plugin(cluster: &LocalCluster) {
    let to_agent = eventually("the cluster's agent serves kubelet.sock", || async {
        let stream = UnixStream::connect(Path::new(DIR).join("kubelet.sock")).await.ok()?;
        let agent = cluster.process("node-1").pid()?.as_raw();
        (stream.peer_cred().ok()?.pid() == Some(agent)).then_some(stream)
    })
    .await;
    let listener = UnixListener::bind(Path::new(DIR).join(ENDPOINT)).unwrap();
    let library = cluster.scratch().join("library");
    std::fs::write(&library, "driver").unwrap();
    spawn(TaskKind::Command, async move {
        let (stream, _) = listener.accept().await.unwrap();
        let service = service_fn(move |request| handle(request, library.clone()));
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        drop(builder.serve_connection(TokioIo::new(stream), service).await);
    });

    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(to_agent));
    let (mut sender, connection) = handshake.await.unwrap();
    spawn(TaskKind::Command, async move { drop(connection.await) });
    let message = RegisterRequest {
        version: "v1beta1".into(),
        endpoint: ENDPOINT.into(),
        resource_name: RESOURCE.into(),
    };
    let request = Request::post("http://localhost/v1beta1.Registration/Register")
        .header("content-type", "application/grpc")
        .body(Full::new(grpc_frame(&message.encode_to_vec())));
    let response = sender.send_request(request.unwrap()).await.unwrap();
    assert_eq!(response.headers().get("grpc-message"), None);
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
}

/// Calls a method of the pod resources API whose request is empty.
async fn call_pod_resources<A: Message + Default>(method: &str) -> A {
    let stream = UnixStream::connect(POD_RESOURCES).await.unwrap();
    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.unwrap();
    spawn(TaskKind::Command, async move { drop(connection.await) });
    let request = Request::post(format!("http://localhost/v1.PodResourcesLister/{method}"))
        .header("content-type", "application/grpc")
        .body(Full::new(grpc_frame(&[])));
    let response = sender.send_request(request.unwrap()).await.unwrap();
    A::decode(response.into_body().collect().await.unwrap().to_bytes().slice(5..)).unwrap()
}

async fn check_pod_resources() {
    let ids = |devices: &[ContainerDevices]| -> Vec<String> {
        assert!(devices.iter().all(|it| it.resource_name == RESOURCE));
        devices.iter().flat_map(|it| it.device_ids.clone()).collect()
    };
    let listed: ListPodResourcesResponse = call_pod_resources("List").await;
    for (name, id) in [("first", "a"), ("second", "b")] {
        let pod = listed.pod_resources.iter().find(|pod| pod.name == name).unwrap();
        assert_eq!(ids(&pod.containers[0].devices), [id]);
    }
    let all: AllocatableResourcesResponse = call_pod_resources("GetAllocatableResources").await;
    assert_eq!(ids(&all.devices), ["a", "b"]);
}

/// Creates a pod that needs one device. Without a `node`, the scheduler has to find one that has
/// it.
async fn create(kubectl: &Kubectl, name: &str, node: Option<&str>) {
    let container = json!({
        "name": "main", "image": IMAGE, "command": ["/bin/busybox", "sleep", "900"],
        "resources": {"limits": {RESOURCE: "1"}},
    });
    let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": false,
        "containers": [container]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&pod.to_string()).await.unwrap();
}

async fn wait_for_phase(kubectl: &Kubectl, name: &str, phase: &str) -> Value {
    eventually(&format!("{name} is {phase}"), || async {
        pod(kubectl, name).await.filter(|pod| pod["status"]["phase"] == phase)
    })
    .await
}

/// The ids of a pod's devices. Also checks the device node and the mount.
async fn devices_of(kubectl: &Kubectl, name: &str) -> String {
    wait_for_phase(kubectl, name, "Running").await;
    let script = "test -c /dev/test && test -s /library && echo $DEVICES";
    let output = eventually("the pod has its device", || async {
        run_in(kubectl, name, &["sh", "-c", script]).await
    });
    output.await.trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn device_plugin_provides_each_device_to_one_pod_across_agent_restarts() {
    load_busybox();
    use_private_kubelet_dir();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    start_plugin(&cluster).await;
    create(&kubectl, "first", None).await;
    assert_eq!(devices_of(&kubectl, "first").await, "a");
    let node = kubectl.json(&["get", "node", "node-1"]).await.unwrap();
    assert_eq!(node["status"]["capacity"][RESOURCE], "3");
    assert_eq!(node["status"]["allocatable"][RESOURCE], "2");

    cluster.signal("node-1", Signal::SIGKILL).await;
    create(&kubectl, "second", Some("node-1")).await;
    cluster.start_node("node-1");
    eventually("the pod waits for the plugin", || async {
        let selector = "--field-selector=reason=FailedAllocateDevices";
        let events = kubectl.json(&["get", "events", selector]).await.ok()?;
        events["items"].get(0).map(drop)
    })
    .await;
    start_plugin(&cluster).await;
    assert_eq!(devices_of(&kubectl, "second").await, "b");
    check_pod_resources().await;

    create(&kubectl, "too-many", Some("node-1")).await;
    let rejected = wait_for_phase(&kubectl, "too-many", "Failed").await;
    assert_eq!(rejected["status"]["reason"], "UnexpectedAdmissionError");
    kubectl.run(&["delete", "pod", "first"]).await.unwrap();
    create(&kubectl, "third", None).await;
    assert_eq!(devices_of(&kubectl, "third").await, "a");

    cluster.run_ok(&["down", "--purge"]);
    assert!(!Path::new(DIR).join("kubelet.sock").exists());
    assert!(!Path::new(POD_RESOURCES).exists());
}
