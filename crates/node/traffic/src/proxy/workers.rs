//! The proxy with its threads.

use std::io;
use std::num::NonZero;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_ingress::Proxy;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::config::ProxyConfig;
use crate::IngressConfig;
use crate::socket::Socket;
use crate::state::State;

/// There is a thread for each core, up to this number.
const MAX_THREADS: usize = 16;

pub struct Workers {
    proxy: Proxy,
    handle: Handle,
    /// Only `None` during the drop.
    runtime: Option<Runtime>,
}

impl Workers {
    pub fn start(options: &IngressConfig) -> io::Result<Self> {
        let n_cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let runtime = Builder::new_multi_thread()
            .worker_threads(n_cores.min(MAX_THREADS))
            .thread_name("kontiki-proxy")
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let context = handle.enter();
        let proxy = Proxy::new(options.trusted_proxies.clone());
        if let Some(files) = options.default_certificate.clone() {
            drop(spawn(TaskKind::Network, files.follow(proxy.clone())));
        }
        drop(context);
        Ok(Self { proxy, handle, runtime: Some(runtime) })
    }

    /// Gives the proxy a state, in the background.
    pub fn load(&self, mut config: ProxyConfig, state: State) -> JoinHandle<ProxyConfig> {
        let proxy = self.proxy.clone();
        self.handle.spawn_blocking(move || {
            config.update(&state, &proxy);
            config
        })
    }

    /// Accepts connections until the guard is dropped. The task ends with the last of them.
    pub fn serve(
        &self,
        socket: &Socket,
        is_secure: bool,
        tasks: &TaskTracker,
    ) -> io::Result<DropGuard> {
        let _context = self.handle.enter();
        let (proxy, stop) = (self.proxy.clone(), CancellationToken::new());
        let stopped = stop.clone().cancelled_owned();
        let serving = kontiki_ingress::serve(proxy, socket.to_listener()?, is_secure, stopped);
        drop(spawn(TaskKind::Listener, tasks.track_future(serving)));
        Ok(stop.drop_guard())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        // Dropping a runtime would wait for its threads, which a task must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
