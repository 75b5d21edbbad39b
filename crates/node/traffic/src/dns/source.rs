//! Takes the resolvers to which queries are forwarded from a `resolv.conf`, and from the setting
//! `dns-stub-domains`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use kontiki_network::resolv_conf::ResolvConf;

use super::DnsConfig;
use super::message::suffixes;
use super::upstream::{Settings, Source};
use super::wire::{Name, parse_name};

/// The maximum number of resolvers, as in CoreDNS. libc stops at three, but a fourth helps if those
/// three fail.
const MAX_RESOLVERS: usize = 15;

/// Follows the file at `path`. `own` is the cluster's DNS address, which a machine may list to
/// resolve the names of Services.
pub fn file(path: PathBuf, own: Ipv4Addr) -> Source {
    let mut reported = None;
    Box::new(move || {
        let config = ResolvConf::read(&path);
        let settings = config.as_ref().ok().map(|config| settings(config, own));
        let has_none = settings.as_ref().is_some_and(|it| it.servers.is_empty());
        let problem = match &config {
            Err(error) => Some(error.to_string()),
            Ok(config) if !config.invalid_servers.is_empty() => Some(format!(
                "ignoring name servers that are not IP addresses: {:?}",
                config.invalid_servers
            )),
            Ok(_) if has_none && !path.as_os_str().is_empty() => Some(
                "pods cannot resolve external names, because this file lists no usable name \
                 server. Add a name server to the file, or set `resolv-conf` to another file."
                    .to_owned(),
            ),
            Ok(_) => None,
        };
        if problem != reported
            && let Some(problem) = &problem
        {
            tracing::warn!(path = %path.display(), "{problem}");
        }
        reported = problem;
        settings
    })
}

fn settings(config: &ResolvConf, own: Ipv4Addr) -> Settings {
    let mut servers: Vec<SocketAddr> = Vec::new();
    for server in config.socket_addresses() {
        if servers.len() < MAX_RESOLVERS
            && server.ip() != IpAddr::V4(own)
            && !servers.contains(&server)
        {
            servers.push(server);
        }
    }
    Settings { servers, prefers_tcp: config.options.iter().any(|option| option == "use-vc") }
}

/// The resolvers of each stub domain that can take effect.
pub fn stubs(
    domains: &BTreeMap<String, Vec<SocketAddr>>,
    config: &DnsConfig,
) -> Vec<(Name, Settings)> {
    let apex = parse_name(&config.domain.to_ascii_lowercase());
    let is_outside = |name: &Name| suffixes(name).all(|it| Some(it) != apex.as_deref());
    let mut stubs = Vec::new();
    for (domain, servers) in domains {
        let mut servers = servers.clone();
        servers.retain(|server| server.ip() != IpAddr::V4(config.service_ip));
        match parse_name(domain).filter(is_outside) {
            Some(name) if !servers.is_empty() => {
                stubs.push((name, Settings { servers, prefers_tcp: false }));
            }
            _ => tracing::warn!(
                domain,
                "ignoring a stub domain. The domain must be outside of the cluster's domain, and \
                 needs a server other than the cluster's own DNS."
            ),
        }
    }
    stubs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_followed_without_the_clusters_own_address() {
        let path = std::env::temp_dir().join(format!("kontiki-source-{}", std::process::id()));
        let mut source = file(path.clone(), Ipv4Addr::new(10, 96, 0, 10));
        let text = "nameserver 10.96.0.10\nnameserver 127.0.0.53\nnameserver 127.0.0.53\n";
        std::fs::write(&path, text).unwrap();
        let stub = Settings { servers: vec![([127, 0, 0, 53], 53).into()], prefers_tcp: false };
        assert_eq!(source(), Some(stub));
        std::fs::write(&path, "options use-vc").unwrap();
        assert!(source().is_some_and(|it| it.prefers_tcp && it.servers.is_empty()));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(source(), None);
    }
}
