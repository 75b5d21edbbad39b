//! The sandbox of a pod: the pause container that holds its namespaces, and its connection to the network.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;
use kontiki_apimachinery::pod::sidecars::lasting_ports;
use kontiki_network::{HostPort, PodAttachment};
use kontiki_runtime::{Error as RuntimeError, labels};

use super::Worker;
use crate::containers::{etc_files, spec};
use crate::images;
use crate::network::services::protocol;
use crate::pod::PodExt as _;

impl Worker {
    /// The runtime handler of the pod's RuntimeClass; empty for the engine's default.
    async fn runtime(&self) -> Result<String, String> {
        let name = self.pod.spec().runtime_class_name.as_deref();
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Ok(String::new());
        };
        let api_client = &self.deps.volumes.api_client;
        let found = api_client.get("node.k8s.io", "runtimeclasses", name).await;
        let found: RuntimeClass = found
            .map_err(|reason| format!("failed to get sandbox runtime: {reason}"))?
            .ok_or_else(|| {
                format!("failed to get sandbox runtime: RuntimeClass {name:?} not found")
            })?;
        Ok(found.handler)
    }

    /// Creates the pause container, starts it, and connects it to the network.
    pub(super) async fn create_sandbox(&mut self, attempt: u32) -> Result<(), RuntimeError> {
        if self.pod.spec().host_users == Some(false) {
            // The engine maps users for all of its containers or for none.
            return self.fail_sandbox("the runtime does not support user namespaces of pods");
        }
        let runtime = match self.runtime().await {
            Ok(runtime) => runtime,
            Err(reason) => return self.fail_sandbox(&reason),
        };
        if !self.pod.on_host_network() {
            match self.deps.network.pod_network.allocate(self.pod.uid()) {
                Ok(Some(address)) => self.set_pod_ip(address),
                // CNI plugins only choose an address when the pod is connected.
                Ok(None) => self.addresses.pod_ip.clear(),
                Err(error) => return self.fail_sandbox(&error.to_string()),
            }
        }
        let hostname = match self.write_etc() {
            Ok(hostname) => hostname,
            Err(reason) => return self.fail_sandbox(&reason),
        };
        if let Err(error) = images::ensure_pause(self.deps.runtime.as_ref()).await {
            return self.fail_sandbox(&error.to_string());
        }
        let (deps, pod, addresses) = (&self.deps, &self.pod, &self.addresses);
        let spec = spec::pause(&deps.node, pod, attempt, addresses, &hostname, &runtime);
        let id = match self.create(&spec).await {
            Err(error @ RuntimeError::Refused(_)) => return self.fail_sandbox(&error.to_string()),
            created => created?,
        };
        if let Err(error) = self.deps.runtime.start(&id).await {
            self.deps.runtime.remove(&id).await?;
            return self.fail_sandbox(&error.to_string());
        }
        // This also connects it to the network.
        self.inspect(&id).await?;
        if let Err(reason) = self.adopt_sandbox().await {
            return self.fail_sandbox(&reason);
        }
        if self.connected.as_ref() != Some(&id) {
            return self.fail_sandbox("the pod's network could not be set up");
        }
        Ok(())
    }

    /// Writes the pod's files in `/etc`. Returns its host name.
    fn write_etc(&self) -> Result<String, String> {
        let domain = self.deps.network.settings().domain;
        let hostname = etc_files::effective_hostname(&self.pod, &domain)?;
        if self.deps.node.writes_files {
            let written = spec::write_etc(
                &self.deps.events,
                &self.deps.network,
                &self.pod,
                &self.addresses,
                &hostname,
            );
            written.map_err(|error| error.to_string())?;
        }
        Ok(hostname)
    }

    fn fail_sandbox(&self, reason: &str) -> Result<(), RuntimeError> {
        let message = format!("Failed to create pod sandbox: {reason}");
        self.record_warning(None, "FailedCreatePodSandBox", &message);
        Err(RuntimeError::Refused(message))
    }

    /// Connects the pod to the network through the process of its pause container. Returns its address.
    async fn attach(
        &self,
        sandbox: String,
        pid: u32,
        address: Option<Ipv4Addr>,
    ) -> kontiki_network::Result<Ipv4Addr> {
        let port = PodAttachment {
            pod_uid: self.pod.uid().to_owned(),
            pod_namespace: self.pod.namespace().to_owned(),
            pod_name: self.pod.name().to_owned(),
            sandbox,
            pid,
            address,
            host_ports: host_ports(&self.pod),
        };
        if self.deps.cache.has_policies() {
            // The pod's address is known now, so apply policies before any container runs.
            self.deps.network.apply_policies().await?;
        }
        self.deps.network.pod_network.attach(&port).await
    }

    fn set_pod_ip(&mut self, address: Ipv4Addr) {
        let ipv6 = self.deps.network.pod_network.ipv6_address(address);
        self.addresses.pod_ip = address.to_string();
        self.addresses.pod_ipv6 = ipv6.map(|ip| ip.to_string()).unwrap_or_default();
    }

    /// Connects the running sandbox to the network, unless that is done already. The address of a sandbox from before a restart
    /// of the agent is in its label.
    pub(super) async fn adopt_sandbox(&mut self) -> Result<(), String> {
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
        let address = sandbox.labels.get(labels::POD_IP);
        let address = address.and_then(|text| text.parse().ok());
        let (id, pid) = (sandbox.id.clone(), sandbox.pid);
        if let Some(address) = address {
            self.deps.network.pod_network.adopt(self.pod.uid(), address);
            self.addresses.pod_ip = address.to_string();
        }
        let attached = self.attach(id.clone(), pid, address).await;
        self.set_pod_ip(attached.map_err(|error| error.to_string())?);
        if address.is_none() {
            // The pod's files were written before its address was known.
            self.write_etc()?;
        }
        self.connected = Some(id);
        Ok(())
    }
}

/// The host ports of a pod. Pods in the host's network open their ports themselves.
pub(super) fn host_ports(pod: &Pod) -> Vec<HostPort> {
    if pod.on_host_network() {
        return Vec::new();
    }
    let number = |port: i32| u16::try_from(port).ok().filter(|port| *port > 0);
    let opened = lasting_ports(pod.spec()).filter_map(|port| {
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
