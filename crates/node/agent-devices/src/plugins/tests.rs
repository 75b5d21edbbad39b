//! Tests against a device plugin on a Unix socket.

use std::convert::Infallible;
use std::fs;

use futures::StreamExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_agent_core::kubelet_plugin::PluginInfo;
use kontiki_agent_volumes::kubelet_dir;
use prost::Message;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response};

use super::messages::{
    AllocateResponse, ContainerEdits, Device, IdsByContainer, PreferredAllocationRequest,
    RegisterRequest,
};
use super::*;
use crate::grpc_socket::authority;
use crate::testing::{TempDir, TestAgent, agent_in};

const GPU: &str = "acme.com/gpu";
const ENDPOINT: &str = "gpu.sock";
/// Long enough for a loaded machine. A test that passes does not wait for it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A plugin that prefers the devices with the highest ids, and fails to allocate the device
/// `broken`.
#[derive(Clone)]
struct FakePlugin {
    /// `None` ends the stream.
    devices: watch::Sender<Option<Vec<Device>>>,
    pre_started: Arc<Mutex<Vec<String>>>,
}

impl FakePlugin {
    fn start(socket: &Path, healthy: &[&str]) -> (Self, AbortOnDropHandle<()>) {
        let plugin = Self { devices: watch::Sender::default(), pre_started: Arc::default() };
        plugin.set_devices(healthy, &[]);
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket).unwrap();
        let served = plugin.clone();
        let task = spawn(TaskKind::Command, async move {
            while let Ok((stream, _)) = listener.accept().await {
                let plugin = served.clone();
                let service =
                    hyper::service::service_fn(move |request| plugin.clone().handle(request));
                let builder = http2::Builder::new(TokioExecutor::new());
                let connection = builder.serve_connection(TokioIo::new(stream), service);
                spawn(TaskKind::Command, async move { drop(connection.await) });
            }
        });
        (plugin, AbortOnDropHandle::new(task))
    }

    fn set_devices(&self, healthy: &[&str], unhealthy: &[&str]) {
        let mut devices = Vec::new();
        for (ids, health) in [(healthy, "Healthy"), (unhealthy, "Unhealthy")] {
            devices.extend(ids.iter().map(|id| Device { id: (*id).into(), health: health.into() }));
        }
        self.devices.send_replace(Some(devices));
    }

    async fn handle(
        self,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<tonic::body::Body>, Infallible> {
        Ok(match request.uri().path() {
            messages::GET_OPTIONS => {
                let options =
                    Options { pre_start_required: true, get_preferred_allocation_available: true };
                unary(request, |_: Empty| Ok(options)).await
            }
            messages::LIST_AND_WATCH => {
                let service = tower::service_fn(|_: Request<Empty>| {
                    let lists = WatchStream::new(self.devices.subscribe())
                        .scan((), |(), devices| std::future::ready(devices))
                        .map(|devices| Ok(ListAndWatchResponse { devices }));
                    std::future::ready(Ok(Response::new(lists)))
                });
                let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
                grpc.server_streaming(service, request).await
            }
            messages::GET_PREFERRED_ALLOCATION => {
                unary(request, |mut request: PreferredAllocationRequest| {
                    let mut ids = request.containers.remove(0).available;
                    ids.push("unknown".into());
                    ids.sort_by(|a, b| b.cmp(a));
                    Ok(IdsByContainer { containers: vec![DeviceIds { ids }] })
                })
                .await
            }
            messages::ALLOCATE => {
                unary(request, |request: IdsByContainer| {
                    let ids = request.containers[0].ids.join(",");
                    if ids.contains("broken") {
                        return Err(Status::internal("it fell off the bus"));
                    }
                    let envs = [("GPUS".to_owned(), ids)].into();
                    Ok(AllocateResponse {
                        containers: vec![ContainerEdits { envs, ..ContainerEdits::default() }],
                    })
                })
                .await
            }
            messages::PRE_START_CONTAINER => {
                unary(request, |request: DeviceIds| {
                    self.pre_started.lock().extend(request.ids);
                    Ok(Empty {})
                })
                .await
            }
            "/pluginregistration.Registration/GetInfo" => {
                let info = PluginInfo {
                    kind: "DevicePlugin".into(),
                    name: GPU.into(),
                    endpoint: String::new(),
                    supported_versions: vec![VERSION.into()],
                };
                unary(request, |_: Empty| Ok(info.clone())).await
            }
            _ => unary(request, |_: Empty| Ok(Empty {})).await,
        })
    }
}

async fn unary<Q: Message + Default + 'static, A: Message + 'static>(
    request: http::Request<Incoming>,
    respond: impl Fn(Q) -> Result<A, Status>,
) -> http::Response<tonic::body::Body> {
    let service = tower::service_fn(|request: Request<Q>| {
        std::future::ready(respond(request.into_inner()).map(Response::new))
    });
    let mut grpc = tonic::server::Grpc::new(ProstCodec::<A, Q>::default());
    grpc.unary(service, request).await
}

struct Node {
    agent: TestAgent,
    plugins: Arc<DevicePlugins>,
    watcher: AbortOnDropHandle<()>,
}

impl Node {
    /// Starts or restarts an agent, and waits until it serves `kubelet.sock`.
    async fn start(dir: &Path) -> Self {
        let agent = agent_in(Some(dir.to_owned()));
        let watcher = AbortOnDropHandle::new(spawn(TaskKind::Agent, agent.plugin_watcher().run()));
        let plugins = Arc::clone(&agent.device_plugins);
        eventually(|| plugins.is_serving()).await;
        Self { agent, plugins, watcher }
    }

    async fn stop(mut self) {
        self.watcher.abort();
        (&mut self.watcher).await.unwrap_err();
    }

    async fn register(&self, version: &str, endpoint: &str, name: &str) -> Result<Empty, Status> {
        let request = RegisterRequest {
            version: version.into(),
            endpoint: endpoint.into(),
            resource_name: name.into(),
        };
        let channel = connect(&self.plugins.dir.join(kubelet_dir::SOCKET)).await.unwrap();
        call(channel, messages::REGISTER, request).await
    }

    /// Starts a plugin, and waits until the node has its devices.
    async fn add_plugin(&self, healthy: &[&str]) -> (FakePlugin, AbortOnDropHandle<()>) {
        let plugin = FakePlugin::start(&self.plugins.dir.join(ENDPOINT), healthy);
        self.register(VERSION, ENDPOINT, GPU).await.unwrap();
        self.wait_for_counts(healthy.len(), healthy.len()).await;
        plugin
    }

    async fn wait_for_counts(&self, capacity: usize, allocatable: usize) {
        let expected = DeviceCounts {
            capacity: [(GPU.into(), capacity)].into(),
            allocatable: [(GPU.into(), allocatable)].into(),
        };
        eventually(|| self.plugins.counts() == expected).await;
    }

    /// The devices of a container, as its plugin names them.
    fn gpus(&self, pod: &Pod, container: &str) -> String {
        let devices = ContainerDevices::read(&self.agent.node, pod, container);
        devices.with_env(BTreeMap::new()).remove("GPUS").unwrap_or_default()
    }
}

async fn eventually(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn container(name: &str, n_gpus: u32) -> Value {
    let limits = json!({GPU: n_gpus.to_string(), "acme.com/added-by-hand": "1"});
    json!({"name": name, "resources": {"limits": limits}})
}

fn pod_with(uid: &str, spec: &Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
}

fn pod(uid: &str, n_gpus: u32) -> Pod {
    pod_with(uid, &json!({"containers": [container("main", n_gpus)]}))
}

#[tokio::test]
async fn node_status_follows_the_devices_and_their_health() {
    let dir = TempDir::new();
    let node = Node::start(&dir).await;
    let (plugin, _served) = node.add_plugin(&["a", "b"]).await;
    plugin.set_devices(&["a"], &["b", "c"]);
    node.wait_for_counts(3, 1).await;
    assert_eq!(node.plugins.healthy_devices(), [(GPU.to_owned(), "a".to_owned())]);
    let status = node.plugins.counts().added_to(json!({"capacity": {"cpu": "2"}}));
    let expected = json!({"capacity": {"cpu": "2", GPU: "3"}, "allocatable": {GPU: "1"}});
    assert_eq!(status, expected);

    plugin.devices.send_replace(None);
    node.wait_for_counts(3, 0).await;
    let error = node.plugins.allocate(&pod("p", 1)).await.unwrap_err();
    assert!(error.is_temporary(), "{error}");
    tokio::time::pause();
    tokio::time::advance(GRACE * 2).await;
    node.wait_for_counts(0, 0).await;
    let error = node.plugins.allocate(&pod("p", 1)).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
}

#[tokio::test]
async fn pods_get_preferred_healthy_devices_that_no_other_pod_holds() {
    let dir = TempDir::new();
    let node = Node::start(&dir).await;
    let (plugin, _served) = node.add_plugin(&["a"]).await;
    plugin.set_devices(&["a", "b", "c"], &["d"]);
    node.wait_for_counts(4, 3).await;
    let first = pod("first", 2);
    let second = pod("second", 2);
    node.plugins.allocate(&first).await.unwrap();
    assert_eq!(node.gpus(&first, "main"), "c,b");
    let error = node.plugins.allocate(&second).await.unwrap_err().to_string();
    assert!(error.ends_with("unavailable for acme.com/gpu. Requested: 2, Available: 1"), "{error}");
    crate::unprepare(&node.agent.node, &node.agent.devices, "first").await.unwrap();
    node.plugins.allocate(&second).await.unwrap();
    node.plugins.pre_start(&second, "main").await.unwrap();
    assert_eq!(*plugin.pre_started.lock(), ["c", "b"]);
}

#[tokio::test]
async fn devices_of_init_containers_are_reused_but_not_those_of_sidecars() {
    let dir = TempDir::new();
    let node = Node::start(&dir).await;
    let _plugin = node.add_plugin(&["a", "b", "c", "d"]).await;
    let mut sidecar = container("sidecar", 1);
    sidecar["restartPolicy"] = "Always".into();
    let spec = json!({
        "initContainers": [container("init", 2), sidecar],
        "containers": [container("main", 2), container("none", 0), container("last", 1)],
    });
    let pod = pod_with("p", &spec);
    node.plugins.allocate(&pod).await.unwrap();
    let gpus = ["init", "sidecar", "main", "none", "last"].map(|name| node.gpus(&pod, name));
    assert_eq!(gpus, ["d,c", "c", "d,b", "", "a"]);
}

#[tokio::test]
async fn failed_allocation_leaves_the_pod_without_any_device() {
    let dir = TempDir::new();
    let node = Node::start(&dir).await;
    let _plugin = node.add_plugin(&["broken", "c"]).await;
    let failing = pod_with("p", &json!({"containers": [container("a", 1), container("b", 1)]}));
    let error = node.plugins.allocate(&failing).await.unwrap_err();
    assert!(!error.is_temporary() && error.to_string().ends_with("it fell off the bus"), "{error}");
    let other = pod("other", 1);
    node.plugins.allocate(&other).await.unwrap();
    assert_eq!(node.gpus(&other, "main"), "c");
}

#[tokio::test]
async fn allocations_survive_restarts_of_the_agent_and_the_plugin() {
    let dir = TempDir::new();
    let running = pod("running", 1);
    let new = pod("new", 1);
    let node = Node::start(&dir).await;
    let _old_plugin = node.add_plugin(&["a", "b"]).await;
    node.plugins.allocate(&running).await.unwrap();
    node.stop().await;

    let node = Node::start(&dir).await;
    assert!(!node.plugins.dir.join(ENDPOINT).exists(), "plugins notice the restart by this");
    node.wait_for_counts(0, 0).await;
    node.plugins.allocate(&running).await.unwrap();
    assert!(node.plugins.allocate(&new).await.unwrap_err().is_temporary());
    assert!(node.plugins.pre_start(&running, "main").await.is_err());

    let _replaced_plugin = node.add_plugin(&["b"]).await;
    let _plugin = node.add_plugin(&["a", "b"]).await;
    node.plugins.allocate(&new).await.unwrap();
    assert_eq!([&running, &new].map(|pod| node.gpus(pod, "main")), ["b", "a"]);
}

#[tokio::test]
async fn invalid_registrations_are_rejected() {
    let dir = TempDir::new();
    let node = Node::start(&dir).await;
    for (version, endpoint, name, cause) in [
        ("v1alpha", ENDPOINT, GPU, "is not supported"),
        (VERSION, ENDPOINT, "cpu", "invalid resource name"),
        (VERSION, ENDPOINT, "kubernetes.io/gpu", "invalid resource name"),
        (VERSION, ENDPOINT, "acme.com/g p u", "invalid resource name"),
        (VERSION, "../gpu.sock", GPU, "invalid endpoint"),
        (VERSION, "", GPU, "invalid endpoint"),
    ] {
        let status = node.register(version, endpoint, name).await.unwrap_err();
        assert!(status.message().contains(cause), "{status}");
    }
    assert_eq!(node.plugins.counts(), DeviceCounts::default());
}

#[tokio::test]
async fn plugin_may_send_the_path_of_the_socket_as_authority() {
    let dir = TempDir::new();
    let node = Node::start(&dir).await;
    let _plugin = FakePlugin::start(&node.plugins.dir.join(ENDPOINT), &["a"]);
    let request = RegisterRequest {
        version: VERSION.into(),
        endpoint: ENDPOINT.into(),
        resource_name: GPU.into(),
    };
    let message = request.encode_to_vec();
    let data = [&[0, 0, 0, 0, message.len() as u8], message.as_slice()].concat();
    let headers = authority::header_block(
        "%2Fvar%2Flib%2Fkubelet%2Fdevice-plugins%2Fkubelet.sock",
        messages::REGISTER,
    );
    let stream = [0, 0, 0, 1];
    // The preface, and then SETTINGS, HEADERS, CONTINUATION and DATA.
    let bytes = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        authority::frame(0x4, 0, [0; 4], &[]),
        authority::frame(0x1, 0, stream, &headers[..20]),
        authority::frame(0x9, 0x4, stream, &headers[20..]),
        authority::frame(0x0, 0x1, stream, &data),
    ];
    let mut connection =
        UnixStream::connect(node.plugins.dir.join(kubelet_dir::SOCKET)).await.unwrap();
    connection.write_all(&bytes.concat()).await.unwrap();
    node.wait_for_counts(1, 1).await;
}

#[tokio::test]
async fn plugin_registers_through_the_plugins_registry() {
    let dir = TempDir::new();
    let registry = dir.join("kubelet").join(kubelet_dir::PLUGINS_REGISTRY);
    fs::create_dir_all(&registry).unwrap();
    let _plugin = FakePlugin::start(&registry.join(ENDPOINT), &["a", "b"]);
    let node = Node::start(&dir).await;
    node.wait_for_counts(2, 2).await;
    fs::remove_file(registry.join(ENDPOINT)).unwrap();
    node.wait_for_counts(2, 0).await;
}

#[tokio::test]
async fn only_one_agent_of_a_machine_serves_device_plugins() {
    let dir = TempDir::new();
    let first = Node::start(&dir).await;
    let second = DevicePlugins::new(&agent_in(Some(dir.join("second"))).node, &dir.join("kubelet"));
    let is_taken = async || matches!(second.listen().await, Err(Error::Taken(_)));
    assert!(is_taken().await);
    let _plugin = first.add_plugin(&["a"]).await;
    let plugins = Arc::clone(&first.plugins);
    first.stop().await;
    second.clean_up();
    assert!(is_taken().await, "the pods of the stopped agent may have devices");
    plugins.clean_up();
    assert_eq!(kontiki_agent_core::files::list(&plugins.dir).count(), 0);
    let kubelet = UnixListener::bind(plugins.dir.join(kubelet_dir::SOCKET)).unwrap();
    assert!(is_taken().await);
    drop(kubelet);
    second.listen().await.unwrap();
}
