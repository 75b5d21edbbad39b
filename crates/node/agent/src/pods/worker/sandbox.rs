//! Creates the sandbox of a pod, and connects it to the network.
//!
//! The pod's address is allocated before the sandbox runs. The CNI plugins are then run either by
//! the runtime while it starts the sandbox, or by the pod network afterwards. In both cases, no
//! container starts until the sandbox is attached. Attaching applies the NetworkPolicies and the
//! host ports.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;
use kontiki_agent_core::api_client;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::pod::sidecars::long_running_ports;
use kontiki_network::{Address as _, Connected, Error as NetworkError, HostPort, PodAttachment};
use kontiki_runtime::{Error as RuntimeError, SandboxSpec, labels};

use super::{RESYNC_PERIOD, RETRY, Worker, retention, sandbox_spec};
use crate::containers::{etc_files, options};
use crate::network::services::protocol;

/// For this long after a worker has started, an unconfigured network is not reported as an error.
/// An agent that has just started runs its workers while it is still configuring the node's
/// network.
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
    /// Connecting has failed with this error. An error is only logged when it differs from the last
    /// error.
    Failed(String),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Spec(#[from] sandbox_spec::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("failed to get sandbox runtime: {0}")]
    GetRuntimeClass(#[from] api_client::Error),
    #[error("failed to get sandbox runtime: RuntimeClass {0:?} not found")]
    MissingRuntimeClass(String),
    #[error("the pod's network could not be set up")]
    NotConnected,
    #[error("the previous pod of this service still holds the address that the new pod needs")]
    AddressInUse,
    #[error("the CNI plugins have given the pod no IPv4 address")]
    NoIpv4Address,
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Retention(#[from] retention::ShareUsedUp),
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

    /// Runs a new sandbox, and connects it to the network.
    pub(super) async fn create_sandbox(&mut self, attempt: u32) -> Result<(), RuntimeError> {
        self.connection = Connection::Settled;
        let result = self.run_connected(attempt).await;
        if let Err(Error::Runtime(_) | Error::Spec(sandbox_spec::Error::Runtime(_))) = result {
            self.deps.sandbox_check.request();
        }
        match result {
            Ok(()) => Ok(()),
            Err(error) if self.is_too_early(&error) => {
                self.connection = Connection::AwaitsNetwork;
                Ok(())
            }
            // Record no event for a runtime that is down, because the node's condition reports
            // that.
            Err(
                Error::Runtime(error @ RuntimeError::Unreachable(_))
                | Error::Spec(sandbox_spec::Error::Runtime(error @ RuntimeError::Unreachable(_))),
            ) => Err(error),
            Err(error) => Err(self.report_failure(&error)),
        }
    }

    async fn run_connected(&mut self, attempt: u32) -> Result<(), Error> {
        let spec = self.prepare_sandbox(attempt).await?;
        let id = self.run_sandbox(&spec).await?;
        self.inspect(&id).await?;
        self.adopt_sandbox().await?;
        if self.connected.as_ref() == Some(&id) { Ok(()) } else { Err(Error::NotConnected) }
    }

    /// Allocates the pod's address and writes its files.
    async fn prepare_sandbox(&mut self, attempt: u32) -> Result<SandboxSpec, Error> {
        if attempt == 0 {
            self.deps.retained_pods.check(&self.pod)?;
        }
        let handler = self.runtime().await?;
        if !self.pod.on_host_network() {
            self.reclaim_address()?;
            match self.deps.network.pod_network.allocate(self.pod.uid())? {
                Some(address) => self.set_pod_ip(address),
                // With external CNI plugins, the address is only chosen when the pod is connected.
                None => (self.addresses.pod_ip, self.addresses.pod_ipv6) = (None, None),
            }
        }
        let hostname = self.write_etc()?;
        Ok(self.sandbox_spec(attempt, &hostname, &handler).await?)
    }

    /// Gives the pod of a Compose service the address of the pod that it replaces, because programs
    /// such as nginx keep using the old address. A controller creates the new pod before the old
    /// pod has released the address, so the new pod waits, for at most `NETWORK_GRACE_MS`.
    fn reclaim_address(&self) -> Result<(), Error> {
        let network = &self.deps.network.pod_network;
        let is_pending = options::address_owner(&self.pod, &self.state.options)
            .is_some_and(|owner| network.reclaim(self.pod.uid(), &owner).is_pending());
        if is_pending && self.is_too_early(&Error::AddressInUse) {
            return Err(Error::AddressInUse);
        }
        Ok(())
    }

    /// Reserves the address for the next pod of the same Compose service.
    fn reserve_for_successor(&self, address: Ipv4Addr) {
        if let Some(owner) = options::address_owner(&self.pod, &self.state.options) {
            self.deps.network.pod_network.reserve(self.pod.uid(), &owner, address);
        }
    }

    /// Writes the pod's files in `/etc`. Returns its host name.
    fn write_etc(&self) -> Result<String, Error> {
        let domain = self.deps.network.settings().domain;
        let hostname = etc_files::effective_hostname(&self.pod, &self.state.options, &domain)?;
        self.deps.environment.write_etc(
            &self.pod,
            &self.state.options,
            &self.addresses,
            &hostname,
        )?;
        Ok(hostname)
    }

    fn report_failure(&self, error: &Error) -> RuntimeError {
        let of_node = self.deps.network.error.borrow().clone();
        let (reason, message) = match (error, of_node) {
            (
                Error::Network(NetworkError::NotConfigured | NetworkError::NoCniConfig(_)),
                Some(cause),
            ) => ("NetworkNotReady", format!("network is not ready: {cause}")),
            _ => ("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {error}")),
        };
        self.record_warning(None, reason, &message);
        RuntimeError::Refused(message)
    }

    /// Connects a running sandbox unless the runtime has done so, and records the pod's addresses.
    async fn attach(
        &mut self,
        sandbox: String,
        pid: u32,
        address: Option<Ipv4Addr>,
    ) -> Result<(), Error> {
        let (connected, ipv6) = self.connection_of_runtime(&sandbox).await?;
        let attachment = PodAttachment {
            pod_uid: self.pod.uid().to_owned(),
            pod_namespace: self.pod.namespace().to_owned(),
            pod_name: self.pod.name().to_owned(),
            sandbox,
            pid,
            address,
            host_ports: host_ports(&self.pod),
            disables_ipv6: disables_ipv6(&self.pod),
            loopback_resolver: self.state.options.pod().and(self.deps.network.settings().dns),
            annotations: self.pod.metadata.annotations.clone().unwrap_or_default(),
            connected,
        };
        if self.deps.cache.has_policies() {
            // The pod's address is known now, so apply policies before any container runs.
            self.deps.network.apply_policies().await?;
        }
        let attached = self.deps.network.pod_network.attach(&attachment).await?;
        self.set_pod_ip(attached);
        if self.deps.network.is_dual_stack() {
            self.addresses.pod_ipv6 = ipv6.or(self.addresses.pod_ipv6);
        }
        Ok(())
    }

    /// The outcome of the CNI plugins and the pod's IPv6 address, if the runtime runs the plugins.
    async fn connection_of_runtime(
        &self,
        sandbox: &str,
    ) -> Result<(Option<Connected>, Option<Ipv6Addr>), Error> {
        let runtime = &self.deps.runtime;
        if !runtime.capabilities().connects_sandboxes {
            return Ok((None, None));
        }
        let network = runtime.sandbox_network(sandbox).await?.ok_or(Error::NotConnected)?;
        let addresses = || network.addresses.iter().copied();
        let address = addresses().find_map(Ipv4Addr::from_ip).ok_or(Error::NoIpv4Address)?;
        let ipv6 = addresses().find_map(Ipv6Addr::from_ip);
        Ok((Some(Connected { namespace: network.namespace, address }), ipv6))
    }

    fn set_pod_ip(&mut self, address: Ipv4Addr) {
        if self.addresses.pod_ip != Some(address) {
            // The probes may have started with the address from an outdated status.
            self.probes.clear();
        }
        self.addresses.pod_ip = Some(address);
        self.addresses.pod_ipv6 = self.deps.network.pod_network.ipv6_address(address);
        self.reserve_for_successor(address);
    }

    /// Reserves the address in the pod's status, so that no other pod gets it before this pod's
    /// sandbox is adopted.
    pub(super) fn reserve_address(&self) {
        if let Some(address) = self.reported_address() {
            let network = &self.deps.network.pod_network;
            network.adopt(self.pod.uid(), address);
            network.adopt_host_ports(self.pod.uid(), host_ports(&self.pod));
        }
        // Finished pods reserve their address too, because their Jobs may run again.
        if let Some(address) = self.addresses.pod_ip {
            self.reserve_for_successor(address);
        }
    }

    /// Undoes [`Self::reserve_address`] if there is no sandbox to adopt.
    pub(super) fn release_unused_address(&self) {
        if self.reported_address().is_some() && self.containers.running_sandbox().is_none() {
            self.deps.network.pod_network.release(self.pod.uid());
        }
    }

    fn reported_address(&self) -> Option<Ipv4Addr> {
        if self.pod.on_host_network() || self.state.is_terminal {
            return None;
        }
        self.last.pod_ip.as_ref()?.parse().ok()
    }

    /// Connects the running sandbox if there is one. If that is not possible yet, records the
    /// reason in `self.connection`.
    pub(super) async fn connect(&mut self) {
        if self.containers.running_sandbox().is_none() {
            // Keep waiting for the network as long as the pod still needs a new sandbox.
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
        matches!(error, Error::Network(NetworkError::NotConfigured) | Error::AddressInUse)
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

    /// Whether the running sandbox is connected. While the node's network is not configured yet, a
    /// sandbox with running containers counts as connected, because the previous agent has
    /// connected it.
    pub(super) fn has_network(&self) -> bool {
        self.containers.running_sandbox().is_some_and(|sandbox| {
            self.connected.as_ref() == Some(&sandbox.id)
                || (self.awaits_network() && self.containers.running().next().is_some())
        })
    }

    /// Connects the running sandbox to the network, unless it is connected already. If an earlier
    /// agent has created the sandbox, its address is read from a label.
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
        let id = sandbox.id.clone();
        let pid = sandbox.pid;
        if let Some(address) = address {
            self.deps.network.pod_network.adopt(self.pod.uid(), address);
            self.addresses.pod_ip = Some(address);
        }
        self.attach(id.clone(), pid, address).await?;
        self.deps.environment.configure_interfaces(&self.pod, pid)?;
        if address != self.addresses.pod_ip {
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
