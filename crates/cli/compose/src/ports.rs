//! Ports: `8080:80`, ranges, protocols, and the long form.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::mapping::{Mapping, scalar};

/// Maximum number of ports in a range.
const MAX_RANGE: u32 = 1024;

/// One port of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// The container port.
    pub target: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The port on the nodes; `None` if only other services can reach it.
    pub published: Option<u16>,
}

impl Port {
    pub fn to_container_port(&self) -> Value {
        json!({"containerPort": self.target, "protocol": self.protocol})
    }

    /// The Service port, if it is published.
    pub fn to_service_port(&self) -> Option<Value> {
        let port = self.published?;
        let name = format!("{}-{port}", self.protocol.to_ascii_lowercase());
        Some(
            json!({"name": name, "port": port, "protocol": self.protocol, "targetPort": self.target}),
        )
    }
}

/// Takes `ports` and `expose` of a service.
pub fn take(service: &mut Mapping<'_>) -> Result<Vec<Port>> {
    let mut ports = Vec::new();
    for (key, publishes) in [("ports", true), ("expose", false)] {
        let path_in_file = service.path(key);
        for item in service.list(key) {
            let found = match item {
                Value::Object(_) => {
                    parse_long(Mapping::new(&path_in_file, item, service.warnings)?)
                }
                item => parse_short(&scalar(&item)?, publishes, service, &path_in_file),
            };
            ports.extend(found.with_context(|| path_in_file.clone())?);
        }
    }
    ports.sort();
    ports.dedup();
    Ok(ports)
}

fn parse_long(mut keys: Mapping<'_>) -> Result<Vec<Port>> {
    let target = keys.text("target")?.context("target is missing")?;
    let published = keys.text("published")?;
    let host = keys.text("host_ip")?;
    let protocol = keys.text("protocol")?;
    keys.skip(&["mode", "name", "app_protocol"]);
    let (targets, protocol) = (range(&target)?, parse_protocol(protocol.as_deref())?);
    let published = published.map_or_else(|| Ok(targets.clone()), |text| range(&text))?;
    let publishes = is_publishable(host.as_deref(), &keys, &keys.path_in_file);
    keys.finish();
    zip_ranges(&targets, &published, &protocol, publishes)
}

/// `[HOST:][PUBLISHED:]TARGET[/PROTOCOL]`.
fn parse_short(
    text: &str,
    publishes: bool,
    service: &Mapping<'_>,
    path_in_file: &str,
) -> Result<Vec<Port>> {
    let (text, protocol) = match text.split_once('/') {
        Some((text, protocol)) => (text, Some(protocol)),
        None => (text, None),
    };
    let (before, target) = match text.rsplit_once(':') {
        Some((before, target)) => (Some(before), target),
        None => (None, text),
    };
    let before = before.unwrap_or_default();
    let (host, published) = before.rsplit_once(':').unwrap_or(("", before));
    let targets = range(target)?;
    let published = if published.is_empty() {
        targets.clone()
    } else {
        range(published)?
    };
    let publishes = publishes && is_publishable(Some(host), service, path_in_file);
    zip_ranges(&targets, &published, &parse_protocol(protocol)?, publishes)
}

/// Whether a port may be published. One that is bound to loopback must not become reachable from other machines.
fn is_publishable(host: Option<&str>, keys: &Mapping<'_>, path_in_file: &str) -> bool {
    let host = host.unwrap_or_default().trim_matches(['[', ']']);
    if host == "localhost" || host == "::1" || host.starts_with("127.") {
        keys.warnings.push(format!(
            "{path_in_file}: a port on {host} is not published; use `kubectl port-forward` to reach it"
        ));
        return false;
    }
    if !matches!(host, "" | "0.0.0.0" | "::") {
        keys.warnings.push(format!(
            "{path_in_file}: the address {host} is ignored: ports are published on all nodes"
        ));
    }
    true
}

fn zip_ranges(
    targets: &[u16],
    published: &[u16],
    protocol: &str,
    publishes: bool,
) -> Result<Vec<Port>> {
    if targets.len() != published.len() {
        bail!("the published and the target port range must have the same length");
    }
    let pairs = targets.iter().zip(published);
    let ports = pairs.map(|(target, published)| Port {
        target: *target,
        protocol: protocol.to_owned(),
        published: publishes.then_some(*published),
    });
    Ok(ports.collect())
}

fn parse_protocol(text: Option<&str>) -> Result<String> {
    let protocol = text.unwrap_or("tcp").to_ascii_uppercase();
    if !["TCP", "UDP", "SCTP"].contains(&protocol.as_str()) {
        bail!("invalid protocol {protocol:?}: expected TCP, UDP or SCTP");
    }
    Ok(protocol)
}

fn range(text: &str) -> Result<Vec<u16>> {
    let port = |text: &str| {
        text.parse::<u16>()
            .ok()
            .filter(|port| *port > 0)
            .with_context(|| format!("invalid port {text:?}"))
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (port(first)?, port(last)?);
    if last < first || u32::from(last - first) >= MAX_RANGE {
        bail!(
            "invalid port range {text:?}: expected an ascending range of at most {MAX_RANGE} ports"
        );
    }
    Ok((first..=last).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mapping::Warnings;

    fn ports(value: Value) -> Result<Vec<(u16, String, Option<u16>)>> {
        let warnings = Warnings::default();
        let mut keys = Mapping::new("services.web", json!({"ports": value}), &warnings)?;
        let ports = take(&mut keys)?.into_iter();
        Ok(ports
            .map(|it| (it.target, it.protocol, it.published))
            .collect())
    }

    #[test]
    fn parses_short_and_long_syntax() {
        let tcp = |target, published| (target, "TCP".to_owned(), published);
        assert_eq!(ports(json!(["8080:80"])).unwrap(), [tcp(80, Some(8080))]);
        assert_eq!(ports(json!([80])).unwrap(), [tcp(80, Some(80))]);
        assert_eq!(
            ports(json!(["127.0.0.1:8080:80"])).unwrap(),
            [tcp(80, None)]
        );
        assert_eq!(ports(json!(["[::1]:8080:80"])).unwrap(), [tcp(80, None)]);
        let two = [tcp(80, Some(9000)), tcp(81, Some(9001))];
        assert_eq!(ports(json!(["9000-9001:80-81"])).unwrap(), two);
        let long = json!([{"target": 53, "published": "5353", "protocol": "udp", "mode": "host"}]);
        assert_eq!(ports(long).unwrap(), [(53, "UDP".to_owned(), Some(5353))]);
        for bad in [
            json!(["x"]),
            json!(["1-2:3"]),
            json!(["0"]),
            json!(["80/http"]),
            json!([{}]),
        ] {
            assert!(ports(bad.clone()).is_err(), "{bad}");
        }
    }
}
