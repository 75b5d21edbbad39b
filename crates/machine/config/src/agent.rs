//! The configuration file of an agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_apimachinery::names;
use kontiki_io::files::DEFAULT_DOCKER_HOST;
use serde::{Deserialize, Serialize};

use crate::{JoinConfig, parse_duration};

/// A node keeps an image at least this long after its last use (kubelet's `imageMinimumGCAge`).
const IMAGE_MINIMUM_GC_AGE: Duration = Duration::from_secs(120);
/// The port at which kube-proxy answers health checks.
const DEFAULT_HEALTH_PORT: u16 = 10256;

/// The configuration of `kontiki agent`, one node.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct AgentConfig {
    /// Defaults to the host name.
    pub node_name: String,
    /// `host:port` of replicas' APIs. Other replicas are discovered.
    pub servers: Vec<String>,
    /// Directory for keys and pod files.
    pub data_dir: PathBuf,
    /// The container runtime: `docker`, `builtin`, or the socket of a containerd. Defaults to the
    /// runtime that is recorded in the data directory, or to `docker` if none is recorded.
    pub runtime: Option<String>,
    /// `cgroupfs` or `systemd`, for a containerd that does not report its cgroup driver. The
    /// built-in containerd defaults to `systemd` on machines that run systemd.
    pub cgroup_driver: Option<String>,
    /// Docker Engine's socket.
    pub docker_host: String,
    /// Seconds without progress after which an image pull is cancelled; defaults to 60.
    pub image_pull_progress_timeout: Option<std::num::NonZeroU32>,
    /// A kubelet's `CredentialProviderConfig`, or a directory of them.
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider plugins.
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// The address at which other nodes reach this one; detected by default.
    pub node_address: Option<Ipv4Addr>,
    /// The IPv6 address at which other nodes reach this one, in dual-stack clusters.
    pub node_ipv6_address: Option<Ipv6Addr>,
    /// The network interface whose addresses the node uses, also when they change. Defaults to the
    /// interface of the default route.
    pub node_interface: Option<String>,
    /// The address that pods get for `host-gateway`; defaults to the node's address.
    pub host_gateway: Option<IpAddr>,
    /// Labels of the node, `key=value`.
    pub labels: Vec<String>,
    /// Taints of the node at its registration, `key=value:Effect`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<String>,
    /// Roles of the node at its registration, which become `node-role.kubernetes.io` labels.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    /// The node's addresses of type `ExternalIP`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_external_addresses: Vec<IpAddr>,
    /// The port for monitoring tools; 0 turns it off. Defaults to 10250.
    pub kubelet_port: Option<u16>,
    /// The port at which the node answers load balancers' health checks, as kube-proxy does.
    /// Defaults to 10256, and 0 turns it off.
    pub proxy_health_port: Option<u16>,
    /// A program that makes the provider route a floating IP to this machine. Its arguments are the
    /// address and the node's name.
    pub floating_ip_hook: Option<PathBuf>,
    /// Join with a token, unless the node already has a certificate.
    pub join: Option<JoinConfig>,
    /// Resources that are not available to pods: `cpu`, `memory`, `ephemeral-storage`, `pid`
    /// (kubelet's `systemReserved`).
    pub system_reserved: BTreeMap<String, String>,
    /// Eviction thresholds for `memory.available`, `nodefs.available` and `nodefs.inodesFree`, as a
    /// quantity or a percentage (kubelet's `evictionHard`).
    pub eviction_hard: BTreeMap<String, String>,
    /// When unused images that the node has pulled are removed; defaults to `disk-usage`.
    pub image_gc: Option<ImageGc>,
    /// How long a pulled image may stay unused before it is removed, such as `12h` (kubelet's
    /// `imageMaximumGCAge`). By default, its age does not matter.
    pub image_maximum_gc_age: Option<String>,
    /// Kernel settings that pods may change in addition to the safe ones. A `*` at the end matches
    /// any suffix.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// The file with the resolvers and search domains for pods; detected by default. The empty path
    /// means none.
    pub resolv_conf: Option<PathBuf>,
    /// The soft and hard limit of open files in containers; 0 leaves it to the container engine.
    /// Defaults to 1,048,576, or less if the machine does not allow that.
    pub container_open_files: Option<u64>,
    /// Seconds that pods get to terminate when the machine shuts down. With 0, the container engine
    /// stops the pods instead. The agent's systemd unit must stop before the unit of the engine
    /// (`After=docker.service`).
    pub shutdown_grace_period: u64,
    /// Directory of static pod manifests; defaults to `static-pods` in the data directory.
    pub static_pod_path: Option<PathBuf>,
    /// How pods reach pods on other machines: `vxlan` (the default), `routes` or `wireguard`.
    pub pod_network: Option<String>,
    /// The MTU of pods. Defaults to the MTU of the machine's links, minus the overhead of a tunnel.
    pub mtu: Option<u32>,
    /// A directory of CNI configuration files, to which the agent never writes. The plugins in
    /// these files replace the built-in pod network, unless a plugin list includes the plugin
    /// `kontiki`.
    pub cni_config_dir: Option<PathBuf>,
    /// Directory of the CNI plugin binaries.
    pub cni_bin_dir: PathBuf,
    /// Whether TCP NodePorts, and the TCP ports of LoadBalancer Services, are also open at
    /// 127.0.0.1. If so, anyone who can create Services can take any free port at that address.
    pub localhost_ports: bool,
    /// Whether other machines can reach the node's ports, Services and pods. Only a cluster on a
    /// single machine can turn this off. The default value is not written to the file, because
    /// older versions refuse the key.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub lan_access: bool,
    /// DNS names by which pods reach this machine, at the address `host-gateway`.
    pub host_gateway_names: Option<Vec<String>>,
    /// The node's port for the HTTP listeners (port 80) of Ingresses and Gateways. The port is only
    /// open while there are routes to serve. If this key or `ingress-https-port` is 0, the node
    /// serves neither HTTP nor HTTPS.
    pub ingress_http_port: u16,
    /// The node's port for the HTTPS listeners (port 443) of Ingresses and Gateways.
    pub ingress_https_port: u16,
    /// Addresses or CIDRs of load balancers and proxies in front of these ports, whose
    /// `X-Forwarded-*` headers are trusted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ingress_trusted_proxies: Vec<String>,
    /// A PEM certificate chain for hosts that have no certificate. Changes are picked up while the
    /// agent runs.
    pub ingress_default_cert_file: Option<PathBuf>,
    /// The private key for `ingress-default-cert-file`.
    pub ingress_default_key_file: Option<PathBuf>,
    /// Run this many simulated nodes instead of a real one.
    pub hollow: u32,
    /// Average milliseconds that a simulated container takes to start or stop; defaults to 125.
    pub hollow_start_ms: Option<u64>,
    /// Whether `kontiki upgrade` may replace the binary of this process; defaults to true.
    pub remote_upgrade: Option<bool>,
    pub log: String,
}

/// When a node removes unused images.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageGc {
    /// When the disk is 85% full, and under disk pressure.
    DiskUsage,
    DiskPressure,
    Off,
}

impl AgentConfig {
    /// The port for load balancers' health checks, or `None` if `proxy-health-port` turns it off.
    pub fn health_port(&self) -> Option<u16> {
        Some(self.proxy_health_port.unwrap_or(DEFAULT_HEALTH_PORT)).filter(|port| *port != 0)
    }

    /// The directory of static pod manifests: `static-pod-path`, or its default.
    pub fn static_pod_dir(&self) -> PathBuf {
        self.static_pod_path.clone().unwrap_or_else(|| self.data_dir.join("static-pods"))
    }

    /// Checks the keys that the agent uses as they are, without parsing them.
    pub fn check_plain_keys(&self) -> Result<()> {
        // The hook does not have to exist. A missing program must not keep the node from running
        // its pods.
        if let Some(path) = self.floating_ip_hook.as_deref().filter(|path| path.is_relative()) {
            bail!(
                "floating-ip-hook: invalid value {path:?}: expected the absolute path of a program"
            );
        }
        let mut hosts = self.host_gateway_names.iter().flatten();
        if let Some(name) = hosts.find(|name| !names::dns1123_subdomain(name).is_empty()) {
            bail!("host-gateway-names: invalid name {name:?}: expected a DNS name in lower case");
        }
        Ok(())
    }

    /// Parses and checks `image-maximum-gc-age`. As for a kubelet, `0s` turns it off.
    pub fn max_unused_image_age(&self) -> Result<Option<Duration>> {
        let Some(text) = self.image_maximum_gc_age.as_deref().filter(|text| *text != "0s") else {
            return Ok(None);
        };
        let age = parse_duration(text).context("invalid `image-maximum-gc-age`")?;
        ensure!(
            age > IMAGE_MINIMUM_GC_AGE,
            "`image-maximum-gc-age` must be longer than two minutes"
        );
        ensure!(
            self.image_gc != Some(ImageGc::Off),
            "`image-maximum-gc-age` has no effect while `image-gc` is `off`. Remove \
             `image-maximum-gc-age`, or set `image-gc` to `disk-pressure` or `disk-usage`."
        );
        Ok(Some(age))
    }
}

impl Default for AgentConfig {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            servers: Vec::new(),
            data_dir: PathBuf::from("/var/lib/kontiki/agent"),
            runtime: None,
            cgroup_driver: None,
            docker_host: DEFAULT_DOCKER_HOST.into(),
            image_pull_progress_timeout: None,
            image_credential_provider_config: None,
            image_credential_provider_bin_dir: None,
            node_address: None,
            node_ipv6_address: None,
            node_interface: None,
            host_gateway: None,
            labels: Vec::new(),
            taints: Vec::new(),
            roles: Vec::new(),
            node_external_addresses: Vec::new(),
            kubelet_port: None,
            proxy_health_port: None,
            floating_ip_hook: None,
            join: None,
            system_reserved: BTreeMap::new(),
            eviction_hard: BTreeMap::new(),
            image_gc: None,
            image_maximum_gc_age: None,
            allowed_unsafe_sysctls: Vec::new(),
            resolv_conf: None,
            container_open_files: None,
            shutdown_grace_period: 30,
            static_pod_path: None,
            pod_network: None,
            mtu: None,
            cni_config_dir: None,
            cni_bin_dir: PathBuf::from("/opt/cni/bin"),
            localhost_ports: false,
            lan_access: true,
            host_gateway_names: None,
            ingress_http_port: 80,
            ingress_https_port: 443,
            ingress_trusted_proxies: Vec::new(),
            ingress_default_cert_file: None,
            ingress_default_key_file: None,
            hollow: 0,
            hollow_start_ms: None,
            remote_upgrade: None,
            log: "info".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_plain_values_are_refused_with_their_key() {
        let check = |text: &str| toml::from_str::<AgentConfig>(text).unwrap().check_plain_keys();
        check("floating-ip-hook = '/missing'\nhost-gateway-names = ['host.example']").unwrap();
        for (text, start) in [
            ("floating-ip-hook = 'hook'", "floating-ip-hook: invalid value"),
            ("host-gateway-names = ['Host']", "host-gateway-names: invalid name"),
        ] {
            let error = check(text).unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }

    #[test]
    fn maximum_age_of_images_is_checked() {
        let age = |text: &str| toml::from_str::<AgentConfig>(text).unwrap().max_unused_image_age();
        assert_eq!(age("").unwrap(), None);
        assert_eq!(age("image-maximum-gc-age = '0s'").unwrap(), None);
        let half_day = Duration::from_secs(12 * 3600);
        assert_eq!(age("image-maximum-gc-age = '12h'").unwrap(), Some(half_day));
        for (text, cause) in [
            ("image-maximum-gc-age = '2m'", "longer than two minutes"),
            ("image-maximum-gc-age = '-1h'", "invalid `image-maximum-gc-age`"),
            ("image-maximum-gc-age = '1h'\nimage-gc = 'off'", "no effect"),
        ] {
            let error = age(text).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
