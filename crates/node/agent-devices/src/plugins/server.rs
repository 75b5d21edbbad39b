//! Serves `kubelet.sock`, at which device plugins register.
//!
//! A machine has one such socket, and its devices must not be allocated twice. Only one agent per
//! machine therefore serves device plugins: the agent that holds a lock on their directory. Once a
//! plugin has registered, the agent also places a link to its record of resources there. The link
//! keeps other agents from taking over while this agent restarts.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, symlink};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_agent_core::files::{self, with_path};
use kontiki_agent_core::kubelet_plugin::Empty;
use kontiki_agent_volumes::kubelet_dir::{POD_RESOURCES, SOCKET};
use tokio::net::{UnixListener, UnixStream};
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::messages::{REGISTER, RegisterRequest};
use super::{DevicePlugins, Error, record};
use crate::grpc_socket::{self, PERIOD};

const OWNER_LINK: &str = "kontiki-owner";
/// A connection is closed after this time. A plugin only needs it for one call, but may leave it
/// open.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);

impl DevicePlugins {
    /// Accepts registrations until the agent stops.
    pub async fn serve(self: &Arc<Self>) {
        let mut has_warned = false;
        loop {
            match self.listen().await {
                Ok((listener, _lock)) => {
                    self.is_serving.send_replace(true);
                    self.accept(&listener).await;
                    self.is_serving.send_replace(false);
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "device plugins cannot register with this node");
                    }
                    tokio::time::sleep(PERIOD).await;
                }
            }
        }
    }

    /// Returns the listener, and the directory with its lock.
    pub(super) async fn listen(&self) -> Result<(UnixListener, fs::File), Error> {
        let lock = self.lock_dir()?;
        let socket = self.dir.join(SOCKET);
        let link = self.dir.join(OWNER_LINK);
        if UnixStream::connect(&socket).await.is_ok() {
            return Err(Error::Taken("a kubelet".to_owned()));
        }
        let _ = fs::remove_file(&link);
        symlink(self.own_record(), &link).map_err(with_path(&link))?;
        // Plugins register again when their socket disappears, or when a new `kubelet.sock`
        // appears.
        remove_sockets(&self.dir);
        let listener = UnixListener::bind(&socket).map_err(with_path(&socket))?;
        Ok((listener, lock))
    }

    /// Locks the directory, unless it belongs to another agent.
    fn lock_dir(&self) -> Result<fs::File, Error> {
        let lock = fs::File::open(&self.dir).map_err(with_path(&self.dir))?;
        let is_locked = lock.try_lock().is_ok();
        let owner = fs::read_link(self.dir.join(OWNER_LINK)).ok();
        match owner.filter(|owner| *owner != self.own_record()) {
            Some(owner) if !is_locked || owner.exists() => {
                let data_dir = owner.parent().unwrap_or(&owner).display();
                Err(Error::Taken(format!("the agent with the data directory {data_dir}")))
            }
            None if !is_locked => Err(Error::Taken("another agent".to_owned())),
            _ => Ok(lock),
        }
    }

    fn own_record(&self) -> PathBuf {
        let path = record::resources_path(&self.node);
        std::path::absolute(&path).unwrap_or(path)
    }

    /// Removes the sockets, including that of the pod resources API, and releases the directory, if
    /// this agent owns it. Call this after the agent's containers are removed.
    pub fn clean_up(&self) {
        let link = self.dir.join(OWNER_LINK);
        if fs::read_link(&link).is_ok_and(|owner| owner == self.own_record()) {
            remove_sockets(&self.dir);
            remove_sockets(&self.dir.with_file_name(POD_RESOURCES));
            let _ = fs::remove_file(link);
        }
    }

    /// Serves connections until somebody removes the socket.
    async fn accept(self: &Arc<Self>, listener: &UnixListener) {
        let plugins = Arc::clone(self);
        let handler =
            move |request: grpc_socket::Request| -> BoxFuture<'static, grpc_socket::Response> {
                Box::pin(Arc::clone(&plugins).route(request))
            };
        grpc_socket::serve(listener, &self.dir.join(SOCKET), CONNECTION_LIFETIME, &handler).await;
    }

    async fn route(self: Arc<Self>, request: grpc_socket::Request) -> grpc_socket::Response {
        let path = request.uri().path();
        if path != REGISTER {
            return Status::unimplemented(format!("unknown method {path}")).into_http();
        }
        let register = tower::service_fn(move |request| Arc::clone(&self).handle(request));
        let mut grpc = Grpc::new(ProstCodec::<Empty, RegisterRequest>::default());
        grpc.unary(register, request).await
    }

    async fn handle(
        self: Arc<Self>,
        request: Request<RegisterRequest>,
    ) -> Result<Response<Empty>, Status> {
        let RegisterRequest { version, endpoint, resource_name } = request.into_inner();
        let mut parts = Path::new(&endpoint).components();
        let is_below = parts.all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        let registered = if is_below && !["", SOCKET].contains(&endpoint.as_str()) {
            self.register(&resource_name, &[version], &self.dir.join(endpoint)).await
        } else {
            Err(Error::InvalidEndpoint(endpoint))
        };
        registered.map(|()| Response::new(Empty {})).map_err(|error| {
            tracing::warn!(%error, resource = resource_name, "rejected a device plugin");
            Status::invalid_argument(error.to_string())
        })
    }
}

fn remove_sockets(dir: &Path) {
    let is_socket =
        |path: &PathBuf| path.symlink_metadata().is_ok_and(|it| it.file_type().is_socket());
    for socket in files::list(dir).filter(is_socket) {
        if let Err(error) = fs::remove_file(&socket) {
            tracing::warn!(%error, socket = %socket.display(), "failed to remove a socket");
        }
    }
}
