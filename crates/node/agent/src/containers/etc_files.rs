//! Files that every pod gets: `/etc/hosts`, `/etc/resolv.conf`, `/etc/hostname`.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;

use super::downward_api::PodAddresses;
use crate::node::ClusterSettings;
use crate::pod::PodExt as _;

/// The kernel's `HOST_NAME_MAX`.
const FULL_NAME_BYTES: usize = 64;
/// Resolvers use at most this many name servers (`MAXNS`).
const SERVERS: usize = 3;
/// Limits of the search list (upstream `MaxDNSSearchPaths` and `MaxDNSSearchListChars`).
const SEARCHES: usize = 32;
const SEARCH_BYTES: usize = 2048;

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
pub fn hostname(pod: &Pod) -> String {
    let spec = pod.spec();
    let configured = spec.hostname_override.as_ref().or(spec.hostname.as_ref());
    let name = configured.map_or_else(|| pod.name(), String::as_str);
    let name: String = name.chars().take(63).collect();
    name.trim_end_matches(['-', '.']).to_owned()
}

/// The host name that the pod's processes see, which is the FQDN with `setHostnameAsFQDN`.
pub fn effective_hostname(pod: &Pod, domain: &str) -> Result<String, FqdnTooLong> {
    let wants_full = pod.spec().set_hostname_as_fqdn == Some(true);
    match full_name(pod, domain).filter(|_| wants_full) {
        Some(fqdn) if fqdn.len() > FULL_NAME_BYTES => Err(FqdnTooLong { fqdn }),
        Some(fqdn) => Ok(fqdn),
        None => Ok(hostname(pod)),
    }
}

/// `host.subdomain.namespace.svc.domain`, for pods with a subdomain.
fn full_name(pod: &Pod, domain: &str) -> Option<String> {
    if pod.spec().hostname_override.is_some() {
        return None;
    }
    let subdomain = pod.spec().subdomain.as_deref();
    let subdomain = subdomain.filter(|name| !name.is_empty())?;
    let (host, namespace) = (hostname(pod), pod.namespace());
    Some(format!("{host}.{subdomain}.{namespace}.svc.{domain}"))
}

/// The pod's `/etc/hosts`. On the host network, it is based on the machine's.
pub fn hosts(pod: &Pod, addresses: &PodAddresses, domain: &str, host_file: &str) -> String {
    let mut text = if pod.on_host_network() {
        format!("# Kubernetes-managed hosts file (host network).\n{host_file}")
    } else {
        let name = hostname(pod);
        let names = full_name(pod, domain).map_or(name.clone(), |full| format!("{full}\t{name}"));
        format!(
            "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n\
             ::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\n\
             fe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n\
             {}",
            addresses
                .pod_ips()
                .map(|ip| format!("{ip}\t{names}\n"))
                .collect::<String>()
        )
    };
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

/// The machine's `resolv.conf` for a pod. systemd-resolved listens on the host's loopback address, which a pod with its own
/// network cannot reach, so such a pod gets the file that lists the upstream servers, as kubeadm configures it.
pub fn resolvers(pod: &Pod, read: impl Fn(&str) -> String) -> String {
    let own = read("/etc/resolv.conf");
    let is_systemd_resolved = own
        .lines()
        .any(|line| line.trim() == "nameserver 127.0.0.53");
    let upstream = if is_systemd_resolved && !pod.on_host_network() {
        read("/run/systemd/resolve/resolv.conf")
    } else {
        String::new()
    };
    if upstream.is_empty() { own } else { upstream }
}

/// The pod's `/etc/resolv.conf` according to its DNS policy, and upstream's warnings about omitted entries.
pub fn resolv_conf(
    pod: &Pod,
    settings: &ClusterSettings,
    host_file: &str,
) -> (String, Vec<String>) {
    let spec = pod.spec();
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let clustered = match policy {
        "ClusterFirst" => !pod.on_host_network(),
        other => other == "ClusterFirstWithHostNet",
    } && settings.dns.is_some();

    let host_values = |keyword: &str| -> Vec<String> {
        let lines = host_file.lines().map(str::split_whitespace);
        let values = lines.filter_map(|mut words| (words.next()? == keyword).then_some(words));
        values.flatten().map(str::to_owned).collect()
    };
    let (mut servers, mut searches, mut options) = match policy {
        "None" => (Vec::new(), Vec::new(), Vec::new()),
        _ if clustered => {
            let (namespace, domain) = (pod.namespace(), &settings.domain);
            let mut searches = vec![
                format!("{namespace}.svc.{domain}"),
                format!("svc.{domain}"),
                domain.clone(),
            ];
            searches.extend(host_values("search"));
            let servers = settings.dns.iter().map(ToString::to_string).collect();
            (servers, searches, vec!["ndots:5".to_owned()])
        }
        _ => ["nameserver", "search", "options"].map(host_values).into(),
    };
    if let Some(config) = &spec.dns_config {
        servers.extend(config.nameservers.iter().flatten().cloned());
        searches.extend(config.searches.iter().flatten().cloned());
        for option in config.options.iter().flatten() {
            let name = option.name.clone().unwrap_or_default();
            options.retain(|existing| existing.split(':').next() != Some(&name));
            options.push(match &option.value {
                Some(value) => format!("{name}:{value}"),
                None => name,
            });
        }
    }
    let omitted = apply_limits(&mut servers, &mut searches);
    let mut text = String::new();
    for server in &servers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    if !searches.is_empty() {
        text.push_str(&format!("search {}\n", searches.join(" ")));
    }
    if !options.is_empty() {
        text.push_str(&format!("options {}\n", options.join(" ")));
    }
    (text, omitted)
}

/// Removes duplicates and entries beyond the resolver's limits. Returns warnings about the latter.
fn apply_limits(servers: &mut Vec<String>, searches: &mut Vec<String>) -> Vec<String> {
    let mut omitted = Vec::new();
    for all in [&mut *servers, &mut *searches] {
        let mut seen = BTreeSet::new();
        all.retain(|one| seen.insert(one.clone()));
    }
    if servers.len() > SERVERS {
        servers.truncate(SERVERS);
        omitted.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            servers.join(" ")
        ));
    }
    let n_searches = searches.len();
    searches.truncate(SEARCHES);
    while searches.join(" ").len() > SEARCH_BYTES {
        searches.pop();
    }
    if searches.len() < n_searches {
        omitted.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            searches.join(" ")
        ));
    }
    omitted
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
    fn dns_policies_choose_servers_and_searches() {
        let settings = ClusterSettings {
            dns: Some([10, 96, 0, 10].into()),
            domain: "cluster.local".into(),
            ..ClusterSettings::default()
        };
        let own = "nameserver 192.0.2.53\nsearch corp\n";
        let first = pod(json!({ "containers": [] }));
        assert_eq!(
            resolv_conf(&first, &settings, own).0,
            "nameserver 10.96.0.10\n\
             search shop.svc.cluster.local svc.cluster.local cluster.local corp\n\
             options ndots:5\n"
        );
        let host = pod(json!({ "containers": [], "hostNetwork": true }));
        assert_eq!(resolv_conf(&host, &settings, own).0, own);
        let none = pod(json!({
            "containers": [],
            "dnsPolicy": "None",
            "dnsConfig": { "nameservers": ["1.1.1.1"], "options": [{ "name": "ndots", "value": "2" }] },
        }));
        let (text, omitted) = resolv_conf(&none, &settings, own);
        assert_eq!(text, "nameserver 1.1.1.1\noptions ndots:2\n");
        assert!(omitted.is_empty());
    }

    #[test]
    fn entries_beyond_resolver_limits_are_omitted_with_a_warning() {
        let names = |n: usize| (0..n).map(|idx| format!("s{idx}.corp")).collect::<Vec<_>>();
        let config = json!({
            "nameservers": ["192.0.2.1", "192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"],
            "searches": names(SEARCHES + 1),
        });
        let pod = pod(json!({"containers": [], "dnsPolicy": "None", "dnsConfig": config}));
        let (text, omitted) = resolv_conf(&pod, &ClusterSettings::default(), "");
        assert!(
            !text.contains("192.0.2.4") && !text.contains("s32.corp"),
            "{text}"
        );
        let servers = "Nameserver limits were exceeded, some nameservers have been omitted, \
                       the applied nameserver line is: 192.0.2.1 192.0.2.2 192.0.2.3";
        assert_eq!(omitted[0], servers);
        assert!(omitted[1].starts_with("Search Line limits were exceeded"));
        assert!(omitted[1].ends_with(" s31.corp"));
    }

    #[test]
    fn pods_bypass_systemd_resolved() {
        let read = |path: &str| match path {
            "/etc/resolv.conf" => "nameserver 127.0.0.53\noptions edns0\n".to_owned(),
            _ => "nameserver 192.0.2.53\n".to_owned(),
        };
        let own = pod(json!({"containers": []}));
        assert_eq!(resolvers(&own, read), "nameserver 192.0.2.53\n");
        let host = pod(json!({"containers": [], "hostNetwork": true}));
        assert!(resolvers(&host, read).contains("127.0.0.53"));
    }

    #[test]
    fn fqdn_hostname_must_fit_the_kernel_limit() {
        let name = |spec: serde_json::Value| effective_hostname(&pod(spec), "cluster.local");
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
        let text = hosts(&pod, &addresses, "cluster.local", "");
        assert!(
            text.contains("10.1.1.1\tweb-0.db.shop.svc.cluster.local\tweb-0\n"),
            "{text}"
        );
        assert!(text.contains("1.2.3.4\ta\tb\n"), "{text}");
    }
}
