//! A small CSI driver whose volumes are directories, and which records its calls. The messages are
//! declared here again, from the specification, so that a wrong field number on either side fails
//! the test.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::task::{TaskKind, spawn};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use prost::Message;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

/// The node id that the driver reports.
pub const NODE_ID: &str = "host-7";
/// Where kubelets look for drivers.
const REGISTRY: &str = "/var/lib/kubelet/plugins_registry";

#[derive(Clone, PartialEq, Message)]
struct PluginInfo {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    endpoint: String,
}

/// The first two fields of most messages: an id, and a node or a path.
#[derive(Clone, PartialEq, Message)]
struct IdAndTarget {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "2")]
    target: String,
}

#[derive(Clone, PartialEq, Message)]
struct CapacityRange {
    #[prost(int64, tag = "1")]
    required_bytes: i64,
}

#[derive(Clone, PartialEq, Message)]
struct CreateVolumeRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    capacity_range: Option<CapacityRange>,
    #[prost(btree_map = "string, string", tag = "4")]
    parameters: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct CreateVolumeResponse {
    #[prost(message, optional, tag = "1")]
    volume: Option<Volume>,
}

#[derive(Clone, PartialEq, Message)]
struct Volume {
    #[prost(int64, tag = "1")]
    capacity_bytes: i64,
    #[prost(string, tag = "2")]
    volume_id: String,
    #[prost(btree_map = "string, string", tag = "3")]
    volume_context: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct ControllerPublishVolumeResponse {
    #[prost(btree_map = "string, string", tag = "1")]
    publish_context: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct NodePublishVolumeRequest {
    #[prost(string, tag = "1")]
    volume_id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    publish_context: BTreeMap<String, String>,
    #[prost(string, tag = "4")]
    target_path: String,
    #[prost(btree_map = "string, string", tag = "8")]
    volume_context: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct ControllerExpandVolumeResponse {
    #[prost(int64, tag = "1")]
    capacity_bytes: i64,
    #[prost(bool, tag = "2")]
    node_expansion_required: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    all: Vec<Capability>,
}

#[derive(Clone, PartialEq, Message)]
struct Capability {
    #[prost(message, optional, tag = "1")]
    rpc: Option<Rpc>,
}

#[derive(Clone, PartialEq, Message)]
struct Rpc {
    #[prost(int32, tag = "1")]
    kind: i32,
}

/// A running driver.
pub struct Driver {
    /// Unique to this test run.
    pub name: String,
    disks: PathBuf,
    socket: PathBuf,
    calls: Arc<Mutex<Vec<String>>>,
    refused: Arc<Mutex<Option<&'static str>>>,
    task: JoinHandle<()>,
}

impl Driver {
    /// Starts a driver that keeps its volumes under `dir`, and registers it where agents look for
    /// plugins.
    pub async fn start(dir: &Path) -> Self {
        let name = format!("test-{}.kontiki.io", std::process::id());
        let disks = dir.join("disks");
        std::fs::create_dir_all(&disks).unwrap();
        std::fs::create_dir_all(REGISTRY).unwrap();
        let socket = Path::new(REGISTRY).join(format!("{name}.sock"));
        let listener = UnixListener::bind(&socket).unwrap();
        let calls = Arc::new(Mutex::new(Vec::new()));
        let refused = Arc::default();
        let service = Service {
            name: name.clone(),
            disks: disks.clone(),
            socket: socket.clone(),
            calls: Arc::clone(&calls),
            refused: Arc::clone(&refused),
        };
        let task = spawn(TaskKind::Command, serve(listener, Arc::new(service)));
        Self { name, disks, socket, calls, refused, task }
    }

    /// Makes all calls of `method` fail with a final error. `None` lets all calls succeed again.
    pub fn refuse(&self, method: Option<&'static str>) {
        *self.refused.lock().unwrap() = method;
    }

    /// The directory that backs a volume.
    pub fn dir(&self, volume: &str) -> PathBuf {
        self.disks.join(volume)
    }

    /// The number of calls of a mutating method.
    pub fn count(&self, method: &str) -> usize {
        self.calls.lock().unwrap().iter().filter(|call| *call == method).count()
    }

    /// The mutating calls in order, without consecutive repeats, since callers may retry.
    pub fn calls(&self) -> Vec<String> {
        let mut calls = self.calls.lock().unwrap().clone();
        calls.dedup();
        calls
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.task.abort();
        let _ = std::fs::remove_file(&self.socket);
    }
}

struct Service {
    name: String,
    disks: PathBuf,
    socket: PathBuf,
    calls: Arc<Mutex<Vec<String>>>,
    refused: Arc<Mutex<Option<&'static str>>>,
}

async fn serve(listener: UnixListener, driver: Arc<Service>) {
    while let Ok((stream, _)) = listener.accept().await {
        let driver = Arc::clone(&driver);
        let service = service_fn(move |request| handle(Arc::clone(&driver), request));
        let connection = http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service);
        spawn(TaskKind::Command, async move { drop(connection.await) });
    }
}

/// Handles one unary gRPC call.
async fn handle(
    driver: Arc<Service>,
    request: Request<Incoming>,
) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = Infallible>>, Infallible> {
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let result = driver.call(path.rsplit('/').next().unwrap(), body.slice(5..));
    let (message, status) = match result {
        Some(message) => (message, "0"),
        None => (Vec::new(), "12"),
    };
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).unwrap());
    frame.put_slice(&message);
    let trailers = HeaderMap::from_iter([(
        http::HeaderName::from_static("grpc-status"),
        HeaderValue::from_static(status),
    )]);
    let body = Full::new(frame.freeze()).with_trailers(async move { Some(Ok(trailers)) });
    let mut response = Response::new(body);
    let kind = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", kind);
    Ok(response)
}

impl Service {
    fn call(&self, method: &str, request: Bytes) -> Option<Vec<u8>> {
        let is_read_only = method.contains("Get") || method.starts_with("Notify");
        if !is_read_only {
            self.calls.lock().unwrap().push(method.to_owned());
        }
        if *self.refused.lock().unwrap() == Some(method) {
            return None;
        }
        let text = |value: &str| value.to_owned();
        let pair = |key: &str, value: &str| BTreeMap::from([(text(key), text(value))]);
        let response = match method {
            "GetInfo" => PluginInfo {
                kind: text("CSIPlugin"),
                name: self.name.clone(),
                endpoint: self.socket.to_string_lossy().into_owned(),
            }
            .encode_to_vec(),
            "NodeGetCapabilities" => {
                // STAGE_UNSTAGE_VOLUME and EXPAND_VOLUME.
                let all = [1, 3].map(|kind| Capability { rpc: Some(Rpc { kind }) });
                Capabilities { all: all.into() }.encode_to_vec()
            }
            "NodeGetInfo" => {
                IdAndTarget { id: text(NODE_ID), ..IdAndTarget::default() }.encode_to_vec()
            }
            "CreateVolume" => {
                let request = CreateVolumeRequest::decode(request).unwrap();
                assert_eq!(request.parameters, pair("speed", "fast"));
                std::fs::create_dir_all(self.disks.join(&request.name)).unwrap();
                let volume = Volume {
                    capacity_bytes: request.capacity_range.unwrap().required_bytes,
                    volume_id: request.name,
                    volume_context: pair("kind", "folder"),
                };
                CreateVolumeResponse { volume: Some(volume) }.encode_to_vec()
            }
            "ControllerPublishVolume" => {
                assert_eq!(IdAndTarget::decode(request).unwrap().target, NODE_ID);
                let publish_context = pair("device", "sda");
                ControllerPublishVolumeResponse { publish_context }.encode_to_vec()
            }
            "NodePublishVolume" => {
                // The first call mounts the volume and then fails, so the agent has to repeat it.
                if self.calls.lock().unwrap().iter().filter(|call| *call == method).count() == 1 {
                    self.publish(&NodePublishVolumeRequest::decode(request).unwrap());
                    return None;
                }
                Vec::new()
            }
            "NodeUnpublishVolume" => {
                let path = IdAndTarget::decode(request).unwrap().target;
                let _ = umount2(path.as_str(), MntFlags::MNT_DETACH);
                let _ = std::fs::remove_dir(path);
                Vec::new()
            }
            "ControllerExpandVolume" => ControllerExpandVolumeResponse {
                capacity_bytes: 2 << 30,
                node_expansion_required: true,
            }
            .encode_to_vec(),
            "NodeExpandVolume" => {
                let path = IdAndTarget::decode(request).unwrap().target;
                assert!(Path::new(&path).is_dir(), "{path:?}");
                Vec::new()
            }
            "DeleteVolume" => {
                let id = IdAndTarget::decode(request).unwrap().id;
                let _ = std::fs::remove_dir_all(self.disks.join(id));
                Vec::new()
            }
            "NodeStageVolume"
            | "NodeUnstageVolume"
            | "ControllerUnpublishVolume"
            | "NotifyRegistrationStatus" => Vec::new(),
            _ => return None,
        };
        Some(response)
    }

    fn publish(&self, request: &NodePublishVolumeRequest) {
        assert_eq!(request.publish_context["device"], "sda");
        assert_eq!(request.volume_context["kind"], "folder");
        let path = Path::new(&request.target_path);
        std::fs::create_dir_all(path).unwrap();
        let disk = self.disks.join(&request.volume_id);
        let none = None::<&str>;
        mount(Some(&disk), path, none, MsFlags::MS_BIND, none).unwrap();
    }
}
