//! Ports: `8080:80`, ranges, protocols, and the long form.

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::keys::{Keys, scalar};

/// Ports of one range.
const RANGE: u32 = 1024;

/// One port of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// On the container.
    pub target: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// On the nodes; none for ports that are open to other services only.
    pub published: Option<u16>,
}

impl Port {
    /// As a container declares it.
    pub fn declared(&self) -> Value {
        json!({"containerPort": self.target, "protocol": self.protocol})
    }

    /// As a Service publishes it.
    pub fn served(&self) -> Option<Value> {
        let port = self.published?;
        let name = format!("{}-{port}", self.protocol.to_ascii_lowercase());
        Some(
            json!({"name": name, "port": port, "protocol": self.protocol, "targetPort": self.target}),
        )
    }
}

/// Takes `ports` and `expose` of a service.
pub fn take(service: &mut Keys<'_>) -> Result<Vec<Port>> {
    let mut ports = Vec::new();
    for (key, publishes) in [("ports", true), ("expose", false)] {
        let at = service.path(key);
        for item in service.list(key) {
            let found = match item {
                Value::Object(_) => long(Keys::new(&at, item, service.notes)?),
                item => short(&scalar(&item)?, publishes, service, &at),
            };
            ports.extend(found.with_context(|| at.clone())?);
        }
    }
    ports.sort();
    ports.dedup();
    Ok(ports)
}

fn long(mut keys: Keys<'_>) -> Result<Vec<Port>> {
    let target = keys.text("target")?.context("target is missing")?;
    let published = keys.text("published")?;
    let host = keys.text("host_ip")?;
    let protocol = keys.text("protocol")?;
    keys.skip(&["mode", "name", "app_protocol"]);
    let (targets, protocol) = (range(&target)?, protocol_of(protocol.as_deref())?);
    let published = published.map_or_else(|| Ok(targets.clone()), |text| range(&text))?;
    let publishes = is_open(host.as_deref(), &keys, &keys.at);
    keys.finish();
    joined(&targets, &published, &protocol, publishes)
}

/// `[HOST:][PUBLISHED:]TARGET[/PROTOCOL]`.
fn short(text: &str, publishes: bool, service: &Keys<'_>, at: &str) -> Result<Vec<Port>> {
    let (text, protocol) = match text.split_once('/') {
        Some((text, protocol)) => (text, Some(protocol)),
        None => (text, None),
    };
    let (before, target) = match text.rsplit_once(':') {
        Some((before, target)) => (Some(before), target),
        None => (None, text),
    };
    let (host, published) =
        match before.map(|before| before.rsplit_once(':').unwrap_or(("", before))) {
            Some((host, published)) => (Some(host), published),
            None => (None, ""),
        };
    let targets = range(target)?;
    let published = if published.is_empty() {
        targets.clone()
    } else {
        range(published)?
    };
    let publishes = publishes && is_open(host, service, at);
    joined(&targets, &published, &protocol_of(protocol)?, publishes)
}

/// Whether a port may be reached from elsewhere: one that is bound to loopback must not be.
fn is_open(host: Option<&str>, keys: &Keys<'_>, at: &str) -> bool {
    let host = host.unwrap_or_default().trim_matches(['[', ']']);
    if host == "localhost" || host == "::1" || host.starts_with("127.") {
        keys.notes.say(format!(
            "{at}: a port on {host} is not published: reach it by `kubectl port-forward`"
        ));
        return false;
    }
    if !matches!(host, "" | "0.0.0.0" | "::") {
        keys.notes.say(format!(
            "{at}: the address {host} is ignored: ports open on all nodes"
        ));
    }
    true
}

fn joined(
    targets: &[u16],
    published: &[u16],
    protocol: &str,
    publishes: bool,
) -> Result<Vec<Port>> {
    if targets.len() != published.len() {
        bail!("as many ports must be published as there are targets");
    }
    let pairs = targets.iter().zip(published);
    let ports = pairs.map(|(target, published)| Port {
        target: *target,
        protocol: protocol.to_owned(),
        published: publishes.then_some(*published),
    });
    Ok(ports.collect())
}

fn protocol_of(text: Option<&str>) -> Result<String> {
    let protocol = text.unwrap_or("tcp").to_ascii_uppercase();
    if !["TCP", "UDP", "SCTP"].contains(&protocol.as_str()) {
        bail!("{protocol} is no protocol of ports");
    }
    Ok(protocol)
}

fn range(text: &str) -> Result<Vec<u16>> {
    let port = |text: &str| {
        let port: Result<u16, _> = text.parse();
        port.ok()
            .filter(|port| *port > 0)
            .with_context(|| format!("{text:?} is no port"))
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (port(first)?, port(last)?);
    if last < first || u32::from(last - first) >= RANGE {
        bail!("{text:?} is no range of at most {RANGE} ports");
    }
    Ok((first..=last).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::keys::Notes;
    use super::*;

    fn ports(value: Value) -> Result<Vec<(u16, String, Option<u16>)>> {
        let notes = Notes::default();
        let mut keys = Keys::new("services.web", json!({"ports": value}), &notes)?;
        let ports = take(&mut keys)?.into_iter();
        Ok(ports
            .map(|it| (it.target, it.protocol, it.published))
            .collect())
    }

    #[test]
    fn all_forms_are_read() {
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
