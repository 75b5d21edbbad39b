//! A pod's `/etc/resolv.conf`, by the kubelet's rules.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::node::ClusterSettings;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_core::pod::options::ParsedOptions;
use kontiki_network::resolv_conf::{Error, ResolvConf, default_path, server_ip};
use kontiki_pod_options::ALIAS_SUBDOMAIN;

/// Resolvers use at most this many name servers (`MAXNS`).
const SERVERS: usize = 3;
/// Limits of the search list (upstream `MaxDNSSearchPaths` and `MaxDNSSearchListChars`).
const SEARCHES: usize = 32;
const SEARCH_BYTES: usize = 2048;
/// A longer search domain makes some versions of glibc abort.
const DOMAIN_BYTES: usize = 253;
/// The addresses of systemd-resolved, and the file that lists its upstream servers.
const RESOLVED_STUBS: [&str; 2] = ["127.0.0.53", "127.0.0.54"];
const RESOLVED_UPSTREAM: &str = "/run/systemd/resolve/resolv.conf";

/// The pod's file according to its DNS policy, and warnings about omitted entries. `configured` is
/// the key `resolv-conf`.
pub fn resolv_conf(
    pod: &Pod,
    options: &ParsedOptions,
    settings: &ClusterSettings,
    configured: Option<&Path>,
) -> io::Result<(String, Vec<String>)> {
    build(pod, options, settings, configured, ResolvConf::read).map_err(io::Error::other)
}

fn build(
    pod: &Pod,
    options: &ParsedOptions,
    settings: &ClusterSettings,
    configured: Option<&Path>,
    read: impl Fn(&Path) -> Result<ResolvConf, Error>,
) -> Result<(String, Vec<String>), Error> {
    let read_machine = || match read(configured.unwrap_or(&default_path())) {
        // A machine that has never been on a network has no such file.
        Err(error) if configured.is_none() && error.cause.kind() == io::ErrorKind::NotFound => {
            Ok(ResolvConf::default())
        }
        other => other,
    };
    let spec = pod.spec();
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let is_clustered = match policy {
        "ClusterFirst" => !pod.on_host_network(),
        other => other == "ClusterFirstWithHostNet",
    };
    let mut config = match (settings.dns, configured) {
        _ if policy == "None" => ResolvConf::default(),
        (Some(server), _) if is_clustered => {
            let namespace = pod.namespace();
            let domain = &settings.domain;
            let nearest = match options.service() {
                Some(service) => format!("{service}.{namespace}.{ALIAS_SUBDOMAIN}.{domain}"),
                None => format!("{namespace}.svc.{domain}"),
            };
            let mut searches = vec![nearest, format!("svc.{domain}"), domain.clone()];
            searches.extend(read_machine()?.searches);
            ResolvConf {
                servers: vec![server.to_string()],
                searches,
                options: vec!["ndots:5".to_owned()],
                invalid_servers: Vec::new(),
            }
        }
        // These values say explicitly what libc assumes for an empty file.
        (_, Some(path)) if path.as_os_str().is_empty() => ResolvConf {
            servers: vec![Ipv4Addr::LOCALHOST.to_string()],
            searches: vec![".".to_owned()],
            ..ResolvConf::default()
        },
        (cluster_dns, None) if !pod.on_host_network() => {
            for_own_network(read_machine()?, cluster_dns, &read)
        }
        _ => read_machine()?,
    };
    if let Some(own) = &spec.dns_config {
        let servers = own.nameservers.iter();
        let searches = own.searches.iter();
        config.servers.extend(servers.flatten().cloned());
        config.searches.extend(searches.flatten().cloned());
        for option in own.options.iter().flatten() {
            let name = option.name.as_deref().unwrap_or_default();
            config.set_option(match option.value.as_deref() {
                None | Some("") => name.to_owned(),
                Some(value) => format!("{name}:{value}"),
            });
        }
    }
    let warnings = apply_limits(&mut config);
    Ok((config.to_string(), warnings))
}

/// The machine's configuration for a pod that cannot reach the machine's loopback and link-local
/// addresses.
///
/// In place of systemd-resolved, the pod gets its upstream servers, as kubeadm arranges it. If no
/// server is left, as with a local dnsmasq, the pod gets the cluster's DNS address, where the node
/// forwards to the machine's resolvers.
fn for_own_network(
    mut config: ResolvConf,
    cluster_dns: Option<Ipv4Addr>,
    read: impl Fn(&Path) -> Result<ResolvConf, Error>,
) -> ResolvConf {
    let is_reachable = |server: &String| match server_ip(server).map(|ip| ip.to_canonical()) {
        Some(IpAddr::V6(ip)) if ip.is_unicast_link_local() => false,
        ip => ip.is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified()),
    };
    let is_stub = |server: &String| RESOLVED_STUBS.contains(&server.as_str());
    if config.servers.iter().any(is_stub)
        && let Ok(upstream) = read(Path::new(RESOLVED_UPSTREAM))
        && upstream.servers.iter().any(is_reachable)
    {
        config = upstream;
    }
    config.servers.retain(is_reachable);
    if config.servers.is_empty() {
        config.servers.extend(cluster_dns.map(|ip| ip.to_string()));
    }
    config
}

/// Removes duplicates and entries beyond the resolver's limits. Returns warnings about what is
/// omitted.
fn apply_limits(config: &mut ResolvConf) -> Vec<String> {
    let ResolvConf { servers, searches, invalid_servers, .. } = config;
    let mut warnings = Vec::new();
    if !invalid_servers.is_empty() {
        warnings.push(format!(
            "Nameservers in the node's resolv.conf are not IP addresses and have been omitted: {invalid_servers:?}"
        ));
    }
    for all in [&mut *servers, &mut *searches] {
        let mut seen = BTreeSet::new();
        all.retain(|one| seen.insert(one.clone()));
    }
    if servers.len() > SERVERS {
        servers.truncate(SERVERS);
        warnings.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            servers.join(" ")
        ));
    }
    let n_searches = searches.len();
    searches.truncate(SEARCHES);
    searches.retain(|domain| domain.len() <= DOMAIN_BYTES);
    while searches.join(" ").len() > SEARCH_BYTES {
        searches.pop();
    }
    if searches.len() < n_searches {
        warnings.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            searches.join(" ")
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use kontiki_network::resolv_conf::DEFAULT_PATH;
    use serde_json::{Value, json};

    use super::*;

    const STUB: &str = "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n";
    const CLUSTER: &str = "search shop.svc.cluster.local svc.cluster.local cluster.local";

    /// The file and the warnings of a pod on a machine with these files.
    fn with_files(
        mut spec: Value,
        configured: Option<&str>,
        files: &[(&str, &str)],
    ) -> Result<(String, Vec<String>), Error> {
        spec["containers"] = json!([]);
        let pod = json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec});
        let settings = ClusterSettings {
            dns: Some([10, 96, 0, 10].into()),
            domain: "cluster.local".into(),
            ..ClusterSettings::default()
        };
        let read = |path: &Path| match files.iter().find(|it| Path::new(it.0) == path) {
            Some((_, text)) => Ok(ResolvConf::parse(text)),
            None => Err(Error { path: path.to_owned(), cause: io::ErrorKind::NotFound.into() }),
        };
        let pod = serde_json::from_value(pod).unwrap();
        build(&pod, &ParsedOptions::default(), &settings, configured.map(Path::new), read)
    }

    fn text(spec: Value, machine: &str) -> String {
        let files = [(DEFAULT_PATH, machine)];
        with_files(spec, None, &files).unwrap().0
    }

    fn inheriting() -> Value {
        json!({"dnsPolicy": "Default"})
    }

    #[test]
    fn dns_policies_choose_servers_and_searches() {
        let own = "search corp\nnameserver 192.0.2.53\noptions ndots:1\n";
        let clustered = format!("{CLUSTER} corp\nnameserver 10.96.0.10\noptions ndots:5\n");
        assert_eq!(text(json!({}), own), clustered);
        let on_host = |policy| json!({"hostNetwork": true, "dnsPolicy": policy});
        assert_eq!(text(on_host("ClusterFirstWithHostNet"), own), clustered);
        assert_eq!(text(on_host("ClusterFirst"), own), own);
        assert_eq!(text(inheriting(), own), own);
        let options = json!([{"name": "ndots", "value": "2"}, {"name": "edns0", "value": ""}]);
        let config = json!({"nameservers": ["192.0.2.1"], "searches": ["."], "options": options});
        assert_eq!(
            text(json!({"dnsPolicy": "None", "dnsConfig": config}), own),
            "search .\nnameserver 192.0.2.1\noptions ndots:2 edns0\n"
        );
    }

    #[test]
    fn pods_get_resolvers_that_they_can_reach() {
        let upstream = "nameserver fe80::1%2\nnameserver 192.0.2.53\nsearch .\n";
        let files = [(DEFAULT_PATH, STUB), (RESOLVED_UPSTREAM, upstream)];
        let resolved = |spec| with_files(spec, None, &files).unwrap().0;
        assert_eq!(
            resolved(json!({})),
            format!("{CLUSTER}\nnameserver 10.96.0.10\noptions ndots:5\n")
        );
        assert_eq!(resolved(inheriting()), "nameserver 192.0.2.53\n");
        assert_eq!(
            resolved(json!({"hostNetwork": true})),
            "nameserver 127.0.0.53\noptions edns0 trust-ad\n"
        );
        for local in ["nameserver 127.0.0.53", "nameserver ::1", ""] {
            assert_eq!(text(inheriting(), local), "nameserver 10.96.0.10\n");
        }
    }

    #[test]
    fn configured_file_is_used_as_it_is_and_must_exist() {
        let own = "search lab\nnameserver 127.0.0.1\n";
        let files = [(DEFAULT_PATH, STUB), ("/own", own)];
        let with = |path| with_files(inheriting(), Some(path), &files);
        assert_eq!(with("/own").unwrap().0, own);
        assert_eq!(with("").unwrap().0, "search .\nnameserver 127.0.0.1\n");
        assert!(with("/gone").unwrap_err().to_string().contains("/gone"));
        assert!(with_files(json!({}), None, &[]).is_ok());
    }

    #[test]
    fn entries_beyond_resolver_limits_are_omitted_with_a_warning() {
        let machine = format!("nameserver router\nsearch {}", "x".repeat(DOMAIN_BYTES + 1));
        let names: Vec<_> = (0..SEARCHES).map(|idx| format!("s{idx}.corp")).collect();
        let servers = ["192.0.2.1", "192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"];
        let spec =
            json!({"hostNetwork": true, "dnsConfig": {"nameservers": servers, "searches": names}});
        let (text, warnings) = with_files(spec, None, &[(DEFAULT_PATH, &machine)]).unwrap();
        for omitted in ["router", "192.0.2.4", "xx", "s31.corp"] {
            assert!(!text.contains(omitted), "{text}");
        }
        assert!(warnings[0].ends_with("[\"router\"]"));
        let servers = "Nameserver limits were exceeded, some nameservers have been omitted, \
                       the applied nameserver line is: 192.0.2.1 192.0.2.2 192.0.2.3";
        assert_eq!(warnings[1], servers);
        assert!(warnings[2].starts_with("Search Line limits were exceeded"));
        assert!(warnings[2].ends_with(" s30.corp"));
    }
}
