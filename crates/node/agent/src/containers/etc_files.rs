//! Files that every pod gets: `/etc/hosts`, `/etc/resolv.conf`, `/etc/hostname`.

pub mod dns;

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_core::pod::downward_api::PodAddresses;
use kontiki_agent_core::pod::options::ParsedOptions;

use super::options;

/// The kernel's `HOST_NAME_MAX`.
const FULL_NAME_BYTES: usize = 64;

#[derive(Debug, thiserror::Error)]
#[error(
    "failed to construct FQDN from pod hostname and cluster domain, FQDN {fqdn} is too long \
     ({FULL_NAME_BYTES} characters is the max, {} characters requested)",
    .fqdn.len()
)]
pub struct FqdnTooLong {
    fqdn: String,
}

/// The pod's host name: that of its spec, or its name, cut to 63 characters.
pub fn hostname(pod: &Pod, options: &ParsedOptions) -> String {
    let spec = pod.spec();
    let configured = spec.hostname_override.as_ref().or(spec.hostname.as_ref());
    let configured = configured.or(options.pod().and_then(|it| it.hostname.as_ref()));
    let name = configured.map_or_else(|| pod.name(), String::as_str);
    let name: String = name.chars().take(63).collect();
    name.trim_end_matches(['-', '.']).to_owned()
}

/// The host name that the pod's processes see, which is the FQDN with `setHostnameAsFQDN`.
pub fn effective_hostname(
    pod: &Pod,
    options: &ParsedOptions,
    domain: &str,
) -> Result<String, FqdnTooLong> {
    let wants_full = pod.spec().set_hostname_as_fqdn == Some(true);
    let fqdn = if wants_full { full_name(pod, options, domain) } else { None };
    match fqdn {
        Some(fqdn) if fqdn.len() > FULL_NAME_BYTES => Err(FqdnTooLong { fqdn }),
        Some(fqdn) => Ok(fqdn),
        None => Ok(hostname(pod, options)),
    }
}

/// `host.subdomain.namespace.svc.domain`, for pods with a subdomain.
fn full_name(pod: &Pod, options: &ParsedOptions, domain: &str) -> Option<String> {
    if pod.spec().hostname_override.is_some() {
        return None;
    }
    let subdomain = pod.spec().subdomain.as_deref().filter(|name| !name.is_empty())?;
    let host = hostname(pod, options);
    let namespace = pod.namespace();
    Some(format!("{host}.{subdomain}.{namespace}.svc.{domain}"))
}

/// The pod's `/etc/hosts`. On the host network, it is based on the machine's.
pub fn hosts(
    pod: &Pod,
    options: &ParsedOptions,
    addresses: &PodAddresses,
    host_gateway: IpAddr,
    domain: &str,
    host_file: &str,
) -> String {
    let mut text = if pod.on_host_network() {
        let host_file = host_file.trim_start_matches('\u{feff}');
        format!("# Kubernetes-managed hosts file (host network).\n{host_file}")
    } else {
        let name = hostname(pod, options);
        let names =
            full_name(pod, options, domain).map_or(name.clone(), |full| format!("{full}\t{name}"));
        format!(
            "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n\
             ::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\n\
             fe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n\
             {}",
            addresses.pod_ips().map(|ip| format!("{ip}\t{names}\n")).collect::<String>()
        )
    };
    text.push_str(&options::hosts(options, addresses, host_gateway));
    let aliases = pod.spec().host_aliases.as_deref().unwrap_or_default();
    if !aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
    }
    for alias in aliases {
        let names = alias.hostnames.as_deref().unwrap_or_default().join("\t");
        text.push_str(&format!("{}\t{names}\n", alias.ip));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(spec: serde_json::Value) -> Pod {
        serde_json::from_value(json!({
            "metadata": { "name": "web-0", "namespace": "shop" },
            "spec": spec,
        }))
        .unwrap()
    }

    #[test]
    fn fqdn_hostname_must_fit_the_kernel_limit() {
        let name = |spec: serde_json::Value| {
            effective_hostname(&pod(spec), &ParsedOptions::default(), "cluster.local")
        };
        let full = |hostname: &str| json!({"containers": [], "setHostnameAsFQDN": true, "subdomain": "db", "hostname": hostname});
        assert_eq!(name(json!({"containers": []})).unwrap(), "web-0");
        assert_eq!(name(full("a")).unwrap(), "a.db.shop.svc.cluster.local");
        let error = name(full(&"a".repeat(50))).unwrap_err().to_string();
        assert!(error.contains("64 characters is the max"), "{error}");
    }

    #[test]
    fn hosts_file_has_the_pod_and_its_aliases() {
        let pod = pod(json!({
            "containers": [], "subdomain": "db",
            "hostAliases": [{ "ip": "1.2.3.4", "hostnames": ["a", "b"] }],
        }));
        let addresses = PodAddresses {
            pod_ip: Some([10, 1, 1, 1].into()),
            pod_ipv6: None,
            host_ip: [192, 0, 2, 1].into(),
            host_ipv6: None,
        };
        let text = hosts(
            &pod,
            &ParsedOptions::default(),
            &addresses,
            addresses.host_ip.into(),
            "cluster.local",
            "",
        );
        assert!(text.contains("10.1.1.1\tweb-0.db.shop.svc.cluster.local\tweb-0\n"), "{text}");
        assert!(text.contains("1.2.3.4\ta\tb\n"), "{text}");
    }
}
