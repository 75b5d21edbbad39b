//! Runs and stops sandboxes, and finds their networks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;

use super::config_messages::{
    DnsConfig, IdMapping, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceMode,
    NamespaceOption, PodSandboxConfig, PodSandboxMetadata, PortMapping, ProfileType, Protocol,
    UserNamespace,
};
use super::messages::{
    Id, POD_SANDBOX_STATUS, PodSandboxState, PodSandboxStatus, PodSandboxStatusRequest,
    PodSandboxStatusResponse, RUN_POD_SANDBOX, RunPodSandboxRequest, STOP_POD_SANDBOX,
};
use super::records::{self, Identity, SandboxRecord};
use super::{CALL_TIMEOUT, Cri, if_found, name_conflict, security};
use crate::sandbox::START_TIMEOUT;
use crate::{Error, IdRange, Namespace, Result, SandboxNetwork, SandboxSpec};

/// The slice in which Docker runs containers that have no parent.
const DEFAULT_SLICE: &str = "system.slice";

/// What the containers of a sandbox need to know about it.
#[derive(Default)]
pub(super) struct Sandbox {
    pub record: SandboxRecord,
    pub handler: String,
    pub namespaces: NamespaceOption,
}

impl Sandbox {
    pub fn of(status: &PodSandboxStatus) -> Self {
        let namespaces =
            status.linux.as_ref().and_then(|it| it.namespaces.as_ref()?.options.clone());
        Self {
            record: records::read(&status.annotations),
            handler: status.runtime_handler.clone(),
            namespaces: namespaces.unwrap_or_default(),
        }
    }
}

impl Cri {
    pub(super) async fn run_sandbox_inner(&self, spec: &SandboxSpec) -> Result<String> {
        if spec.user_namespace.is_some()
            && !self.features().await?.user_namespaces().contains(&spec.handler)
        {
            return Err(Error::Refused(
                "user namespaces need containerd 2.0 with runc 1.2 or crun 1.9, or newer".into(),
            ));
        }
        self.check_selinux(&spec.selinux).await?;
        let sandbox = Sandbox {
            record: SandboxRecord {
                name: spec.name.clone(),
                hostname: spec.hostname.clone().unwrap_or_default(),
                cgroup_parent: self.cgroup_parent(spec).await?,
                privileged: spec.privileged,
            },
            handler: spec.handler.clone(),
            namespaces: namespaces(spec)?,
        };
        let mut config = self.sandbox_config(&sandbox, &spec.labels, spec.annotations.clone())?;
        complete(&mut config, spec)?;
        self.ensure_pause().await?;
        self.remove_orphans(&spec.labels).await?;
        let request =
            RunPodSandboxRequest { config: Some(config), runtime_handler: spec.handler.clone() };
        match self.unary(RUN_POD_SANDBOX, request, START_TIMEOUT).await.map_err(name_conflict) {
            Ok(Id { id }) => {
                self.sandboxes.insert(&id, Arc::new(sandbox));
                Ok(id)
            }
            Err(Error::Refused(reason) | Error::NotFound(reason)) => {
                // containerd keeps a failed sandbox if it could not disconnect it either.
                if let Err(error) = self.remove_inner(&spec.name).await {
                    tracing::debug!(%error, name = spec.name, "failed to remove a failed sandbox");
                }
                Err(Error::Refused(reason))
            }
            Err(error) => Err(error),
        }
    }

    /// containerd's default parent is a path, which runc refuses with the `systemd` driver.
    async fn cgroup_parent(&self, spec: &SandboxSpec) -> Result<String> {
        if spec.cgroup_parent.is_empty() && self.cgroup_driver().await? == "systemd" {
            return Ok(DEFAULT_SLICE.into());
        }
        Ok(spec.cgroup_parent.clone())
    }

    /// The part of a sandbox's configuration that CRI wants again with each container.
    pub(super) fn sandbox_config(
        &self,
        sandbox: &Sandbox,
        labels: &BTreeMap<String, String>,
        mut annotations: BTreeMap<String, String>,
    ) -> Result<PodSandboxConfig> {
        let identity = Identity::of(labels)?;
        records::write(&sandbox.record, &mut annotations);
        Ok(PodSandboxConfig {
            metadata: Some(PodSandboxMetadata {
                name: identity.pod.to_owned(),
                uid: identity.uid.to_owned(),
                namespace: identity.namespace.to_owned(),
                attempt: identity.attempt,
            }),
            hostname: sandbox.record.hostname.clone(),
            log_directory: identity.log_directory(&self.config.log_dir).display().to_string(),
            // Without it, containerd would need the machine's resolv.conf. Pods mount their own.
            dns_config: Some(DnsConfig {}),
            port_mappings: Vec::new(),
            labels: labels.clone(),
            annotations,
            linux: Some(LinuxPodSandboxConfig {
                cgroup_parent: sandbox.record.cgroup_parent.clone(),
                security_context: Some(LinuxSandboxSecurityContext {
                    namespace_options: Some(sandbox.namespaces.clone()),
                    privileged: sandbox.record.privileged,
                    ..LinuxSandboxSecurityContext::default()
                }),
                sysctls: BTreeMap::new(),
            }),
        })
    }

    pub(super) async fn stop_sandbox_inner(&self, id: &str) -> Result<()> {
        let stopped = self.unary::<_, ()>(STOP_POD_SANDBOX, Id { id: id.into() }, CALL_TIMEOUT);
        if_found(stopped.await).map(drop)
    }

    pub(super) async fn sandbox_status(&self, id: &str) -> Result<PodSandboxStatus> {
        Ok(self.sandbox_details(id, false).await?.0)
    }

    /// The status, and with `verbose` the JSON with the OCI spec.
    async fn sandbox_details(&self, id: &str, verbose: bool) -> Result<(PodSandboxStatus, String)> {
        let request = PodSandboxStatusRequest { pod_sandbox_id: id.into(), verbose };
        let PodSandboxStatusResponse { status, mut info } =
            self.unary(POD_SANDBOX_STATUS, request, CALL_TIMEOUT).await?;
        let status = status.ok_or_else(|| Error::NotFound(format!("no such sandbox: {id}")))?;
        if self.sandboxes.get(&status.id).is_none() {
            self.sandboxes.insert(&status.id, Arc::new(Sandbox::of(&status)));
        }
        Ok((status, info.remove("info").unwrap_or_default()))
    }

    pub(super) async fn sandbox_network_inner(&self, id: &str) -> Result<Option<SandboxNetwork>> {
        let (status, info) = self.sandbox_details(id, true).await?;
        let is_ready = status.state() == PodSandboxState::Ready;
        let network = status.network.unwrap_or_default();
        let addresses: Vec<_> = std::iter::once(network.ip)
            .chain(network.additional_ips.into_iter().map(|it| it.ip))
            .filter_map(|ip| ip.parse().ok())
            .collect();
        if !is_ready || addresses.is_empty() {
            return Ok(None);
        }
        let namespace = network_namespace(&info).ok_or_else(|| {
            Error::Refused(format!("containerd reports no network namespace for the sandbox {id}"))
        })?;
        Ok(Some(SandboxNetwork { namespace, addresses }))
    }
}

fn network_namespace(info: &str) -> Option<PathBuf> {
    let info: Value = serde_json::from_str(info).ok()?;
    let namespaces = info["runtimeSpec"]["linux"]["namespaces"].as_array()?;
    let network = namespaces.iter().find(|it| it["type"] == "network")?;
    network["path"].as_str().map(PathBuf::from)
}

fn namespaces(spec: &SandboxSpec) -> Result<NamespaceOption> {
    let mode = |namespace: &Namespace| match namespace {
        Namespace::Private => Ok(NamespaceMode::Pod),
        Namespace::Host => Ok(NamespaceMode::Node),
        Namespace::Of(id) => {
            Err(Error::Refused(format!("a sandbox cannot join a namespace of {id}")))
        }
    };
    let pid = match mode(&spec.pid)? {
        NamespaceMode::Pod if !spec.shares_pid => NamespaceMode::Container,
        other => other,
    };
    let user_namespace = |IdRange { first, length }| {
        let ids = vec![IdMapping { host_id: first, container_id: 0, length }];
        UserNamespace { mode: NamespaceMode::Pod.into(), uids: ids.clone(), gids: ids }
    };
    Ok(NamespaceOption {
        network: mode(&spec.network)?.into(),
        pid: pid.into(),
        ipc: mode(&spec.ipc)?.into(),
        target_id: String::new(),
        userns_options: spec.user_namespace.map(user_namespace),
    })
}

/// Adds the settings that only matter when the sandbox starts.
fn complete(config: &mut PodSandboxConfig, spec: &SandboxSpec) -> Result<()> {
    config.port_mappings = spec.host_ports.iter().map(port_mapping).collect();
    let linux = config.linux.get_or_insert_default();
    linux.sysctls = sysctls(spec);
    let security = linux.security_context.get_or_insert_default();
    security.selinux_options = security::selinux(&spec.selinux)?;
    // Compiling a filter takes CPU time, and only containers that see the pause process could make
    // it run other code.
    let seccomp =
        if spec.shares_pid { ProfileType::RuntimeDefault } else { ProfileType::Unconfined };
    security.seccomp = Some(security::profile(seccomp, ""));
    Ok(())
}

fn port_mapping(port: &crate::PortMapping) -> PortMapping {
    let protocol = match port.protocol {
        "UDP" => Protocol::Udp,
        "SCTP" => Protocol::Sctp,
        _ => Protocol::Tcp,
    };
    PortMapping {
        protocol: protocol.into(),
        container_port: port.pod_port.into(),
        host_port: port.host_port.into(),
        host_ip: port.host_ip.map(|ip| ip.to_string()).unwrap_or_default(),
    }
}

/// Docker and containerd 2 let any user bind low ports and ping; containerd 1.7 has to be told.
fn sysctls(spec: &SandboxSpec) -> BTreeMap<String, String> {
    let mut sysctls = BTreeMap::new();
    if spec.network == Namespace::Private {
        sysctls.insert("net.ipv4.ip_unprivileged_port_start".into(), "0".into());
        // The kernel refuses a range with groups that the user namespace does not have.
        if spec.user_namespace.is_none() && crate::defaults::is_in_initial_user_namespace() {
            sysctls.insert("net.ipv4.ping_group_range".into(), "0 2147483647".into());
        }
    }
    sysctls.extend(spec.sysctls.clone());
    sysctls
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::CriConfig;

    #[tokio::test]
    async fn sandbox_without_a_parent_gets_a_slice_with_the_systemd_driver() {
        for (driver, parent, expected) in [
            ("systemd", "", "system.slice"),
            ("systemd", "kubepods-podu.slice", "kubepods-podu.slice"),
            ("cgroupfs", "", ""),
        ] {
            let cri = Cri::new(CriConfig {
                socket: PathBuf::new(),
                state_dir: PathBuf::new(),
                log_dir: PathBuf::new(),
                cgroup_driver: Some(driver.into()),
                open_files: None,
                pull_progress_timeout: CALL_TIMEOUT,
            });
            let spec = SandboxSpec { cgroup_parent: parent.into(), ..SandboxSpec::default() };
            assert_eq!(cri.cgroup_parent(&spec).await.unwrap(), expected);
        }
    }
}
