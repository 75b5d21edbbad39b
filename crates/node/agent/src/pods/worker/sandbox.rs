//! The sandbox of a pod: the pause container that holds its namespaces, and its connection to the
//! network.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;
use kontiki_apimachinery::pod::sidecars::long_running_ports;
use kontiki_network::{HostPort, PodAttachment};
use kontiki_runtime::{Error as RuntimeError, labels};

use super::{RESYNC_PERIOD, RETRY, Worker};
use crate::containers::{etc_files, spec, sysctls};
use crate::images;
use crate::network::services::protocol;
use crate::pod::PodExt as _;
use crate::session::api_client;

/// An agent that has just started configures the node's network while its workers already run. For
/// this long, an unconfigured network is not reported as an error.
const NETWORK_GRACE_MS: u64 = 30_000;
/// Interval at which a worker checks whether the node's network is configured.
const NETWORK_POLL: Duration = Duration::from_millis(200);

/// Why a pod is not connected to the network yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Connection {
    /// The pod is connected, or has no sandbox to connect.
    #[default]
    Settled,
    AwaitsNetwork,
    /// Holds the error, which is only logged when it changes.
    Failed(String),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "the runtime does not support user namespaces of pods; remove `hostUsers: false` to run the pod without one"
    )]
    UserNamespaces,
    #[error("failed to get sandbox runtime: {0}")]
    GetRuntimeClass(#[from] api_client::Error),
    #[error("failed to get sandbox runtime: RuntimeClass {0:?} not found")]
    MissingRuntimeClass(String),
    #[error("the pod's network could not be set up")]
    NotConnected,
    #[error(transparent)]
    Network(#[from] kontiki_network::Error),
    #[error(transparent)]
    Hostname(#[from] etc_files::FqdnTooLong),
    #[error(transparent)]
    WriteEtc(#[from] std::io::Error),
}

impl Worker {
    /// The runtime handler of the pod's RuntimeClass; empty for the engine's default.
    async fn runtime(&self) -> Result<String, Error> {
        let name = self.pod.spec().runtime_class_name.as_deref();
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Ok(String::new());
        };
        let found = self.deps.volumes.api_client.get("node.k8s.io", "runtimeclasses", name).await;
        let found: RuntimeClass = found?.ok_or_else(|| Error::MissingRuntimeClass(name.into()))?;
        Ok(found.handler)
    }

    /// Creates the pause container, starts it, and connects it to the network.
    pub(super) async fn create_sandbox(&mut self, attempt: u32) -> Result<(), RuntimeError> {
        self.connection = Connection::Settled;
        let (runtime, hostname) = match self.prepare_sandbox().await {
            Ok(prepared) => prepared,
            Err(error) if self.is_too_early(&error) => {
                self.connection = Connection::AwaitsNetwork;
                return Ok(());
            }
            Err(error) => return self.fail_sandbox(error),
        };
        if let Err(error) = images::ensure_pause(self.deps.runtime.as_ref()).await {
            return self.fail_sandbox(error);
        }
        let (deps, pod, addresses) = (&self.deps, &self.pod, &self.addresses);
        let spec = spec::pause(&deps.node, pod, attempt, addresses, &hostname, &runtime);
        let id = match self.create(&spec).await {
            Err(error @ RuntimeError::Refused(_)) => return self.fail_sandbox(error),
            created => created?,
        };
        if let Err(error) = self.deps.runtime.start(&id).await {
            self.deps.runtime.remove(&id).await?;
            return self.fail_sandbox(error);
        }
        // This also connects it to the network.
        self.inspect(&id).await?;
        match self.adopt_sandbox().await {
            Ok(()) => {}
            Err(error) if self.is_too_early(&error) => {
                self.connection = Connection::AwaitsNetwork;
                return Ok(());
            }
            Err(error) => return self.fail_sandbox(error),
        }
        if self.connected.as_ref() != Some(&id) {
            return self.fail_sandbox(Error::NotConnected);
        }
        Ok(())
    }

    /// Allocates the pod's address and writes its files. Returns its runtime handler and its host
    /// name.
    async fn prepare_sandbox(&mut self) -> Result<(String, String), Error> {
        if self.pod.spec().host_users == Some(false) {
            // The engine maps users for all of its containers or for none.
            return Err(Error::UserNamespaces);
        }
        let runtime = self.runtime().await?;
        if !self.pod.on_host_network() {
            match self.deps.network.pod_network.allocate(self.pod.uid())? {
                Some(address) => self.set_pod_ip(address),
                // CNI plugins only choose an address when the pod is connected.
                None => self.addresses.pod_ip = None,
            }
        }
        Ok((runtime, self.write_etc()?))
    }

    /// Writes the pod's files in `/etc`. Returns its host name.
    fn write_etc(&self) -> Result<String, Error> {
        let domain = self.deps.network.settings().domain;
        let hostname = etc_files::effective_hostname(&self.pod, &domain)?;
        if self.deps.node.writes_files {
            let (events, network) = (&self.deps.events, &self.deps.network);
            spec::write_etc(events, network, &self.pod, &self.addresses, &hostname)?;
        }
        Ok(hostname)
    }

    fn fail_sandbox(&self, error: impl std::error::Error) -> Result<(), RuntimeError> {
        let message = format!("Failed to create pod sandbox: {error}");
        self.record_warning(None, "FailedCreatePodSandBox", &message);
        Err(RuntimeError::Refused(message))
    }

    /// Connects the pod to the network through the process of its pause container. Returns its
    /// address.
    async fn attach(
        &self,
        sandbox: String,
        pid: u32,
        address: Option<Ipv4Addr>,
    ) -> kontiki_network::Result<Ipv4Addr> {
        let attachment = PodAttachment {
            pod_uid: self.pod.uid().to_owned(),
            pod_namespace: self.pod.namespace().to_owned(),
            pod_name: self.pod.name().to_owned(),
            sandbox,
            pid,
            address,
            host_ports: host_ports(&self.pod),
            disables_ipv6: disables_ipv6(&self.pod),
        };
        if self.deps.cache.has_policies() {
            // The pod's address is known now, so apply policies before any container runs.
            self.deps.network.apply_policies().await?;
        }
        self.deps.network.pod_network.attach(&attachment).await
    }

    fn set_pod_ip(&mut self, address: Ipv4Addr) {
        if self.addresses.pod_ip != Some(address) {
            // The probes may have started with the address from an outdated status.
            self.probes.clear();
        }
        self.addresses.pod_ip = Some(address);
        self.addresses.pod_ipv6 = self.deps.network.pod_network.ipv6_address(address);
    }

    /// Reserves the address in the pod's status, so that no other pod gets it before this pod's
    /// sandbox is adopted.
    pub(super) fn reserve_address(&self) {
        if let Some(address) = self.reported_address() {
            let network = &self.deps.network.pod_network;
            network.adopt(self.pod.uid(), address);
            network.adopt_host_ports(self.pod.uid(), host_ports(&self.pod));
        }
    }

    /// Undoes [`Self::reserve_address`] if there is no sandbox to adopt.
    pub(super) fn release_unused_address(&self) {
        if self.reported_address().is_some() && self.containers.running_sandbox().is_none() {
            self.deps.network.pod_network.release(self.pod.uid());
        }
    }

    fn reported_address(&self) -> Option<Ipv4Addr> {
        let may_have_address = !self.pod.on_host_network() && !self.state.is_terminal;
        self.last.pod_ip.as_ref().filter(|_| may_have_address)?.parse().ok()
    }

    /// Connects the running sandbox if there is one. If that is not possible yet, records the
    /// reason in `self.connection`.
    pub(super) async fn connect(&mut self) {
        if self.containers.running_sandbox().is_none() {
            // The wait for the network continues as long as a sandbox is to be created.
            if !self.awaits_network() || self.state.is_terminal {
                self.connection = Connection::Settled;
            }
            return;
        }
        let connection = match self.adopt_sandbox().await {
            Ok(()) => Connection::Settled,
            Err(error) if self.is_too_early(&error) => Connection::AwaitsNetwork,
            Err(error) => Connection::Failed(error.to_string()),
        };
        if let Connection::Failed(error) = &connection
            && connection != self.connection
        {
            tracing::warn!(%error, pod = %self.full_name(), "failed to connect a pod to the network; retrying");
        }
        self.connection = connection;
    }

    fn is_too_early(&self, error: &Error) -> bool {
        matches!(error, Error::Network(kontiki_network::Error::NotConfigured))
            && self.now_ms() - self.created_ms < NETWORK_GRACE_MS
    }

    pub(super) fn awaits_network(&self) -> bool {
        self.connection == Connection::AwaitsNetwork
    }

    /// The time until the next attempt to connect the pod.
    pub(super) fn until_connection(&self) -> Duration {
        match self.connection {
            Connection::Settled => RESYNC_PERIOD,
            Connection::AwaitsNetwork => NETWORK_POLL,
            Connection::Failed(_) => RETRY,
        }
    }

    /// Whether the running sandbox is connected. A sandbox with running containers was connected by
    /// the previous agent.
    pub(super) fn has_network(&self) -> bool {
        self.containers.running_sandbox().is_some_and(|sandbox| {
            self.connected.as_ref() == Some(&sandbox.id)
                || (self.awaits_network() && self.containers.running().next().is_some())
        })
    }

    /// Connects the running sandbox to the network, unless that is done already. The address of a
    /// sandbox from before a restart of the agent is in its label.
    async fn adopt_sandbox(&mut self) -> Result<(), Error> {
        let Some(sandbox) = self.containers.running_sandbox() else {
            return Ok(());
        };
        if self.connected.as_ref() == Some(&sandbox.id) {
            return Ok(());
        }
        if self.pod.on_host_network() {
            self.connected = Some(sandbox.id.clone());
            return Ok(());
        }
        let address = sandbox.labels.get(labels::POD_IP).and_then(|text| text.parse().ok());
        let (id, pid) = (sandbox.id.clone(), sandbox.pid);
        if let Some(address) = address {
            self.deps.network.pod_network.adopt(self.pod.uid(), address);
            self.addresses.pod_ip = Some(address);
        }
        let attached = self.attach(id.clone(), pid, address).await?;
        self.set_pod_ip(attached);
        if self.deps.node.writes_files {
            sysctls::set_for_interfaces(&self.pod, pid)?;
        }
        if address.is_none() {
            // The pod's files were written before its address was known.
            self.write_etc()?;
        }
        self.connected = Some(id);
        Ok(())
    }
}

/// Whether a pod's sysctls turn IPv6 off on its loopback interface.
fn disables_ipv6(pod: &Pod) -> bool {
    let context = pod.spec().security_context.iter();
    let mut sysctls = context.flat_map(|it| it.sysctls.iter().flatten());
    sysctls.any(|sysctl| {
        let parts: Vec<&str> = sysctl.name.split(['.', '/']).collect();
        let is_switch = matches!(parts[..], ["net", "ipv6", "conf", "all" | "lo", "disable_ipv6"]);
        is_switch && sysctl.value != "0"
    })
}

/// The host ports of a pod. Pods in the host's network open their ports themselves.
pub(super) fn host_ports(pod: &Pod) -> Vec<HostPort> {
    if pod.on_host_network() {
        return Vec::new();
    }
    let number = |port: i32| u16::try_from(port).ok().filter(|port| *port > 0);
    let opened = long_running_ports(pod.spec()).filter_map(|port| {
        let ip: Option<IpAddr> = port.host_ip.as_deref().and_then(|ip| ip.parse().ok());
        Some(HostPort {
            ip: ip.filter(|ip| !ip.is_unspecified()),
            protocol: protocol(port.protocol.as_deref())?,
            port: number(port.host_port?)?,
            pod_port: number(port.container_port)?,
        })
    });
    opened.collect()
}
