//! Reads and validates `x-domain`: a name, a mapping with `name`, `port`, `path` and
//! `redirect_from`, or a list of these.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use kontiki_apimachinery::names::dns1123_label;
use serde_json::{Map, Value};
use url::Host;

use crate::mapping::{Mapping, scalar};

pub const KEY: &str = "x-domain";
/// The port that is used if the service names none.
const DEFAULT_PORT: u16 = 80;
/// The maximum number of routes per service. Each name needs its own certificate, and Let's Encrypt
/// issues only 50 a week for a domain.
pub(super) const MAX_ROUTES: usize = 32;
/// A DNS name has at most 253 bytes. This lower limit leaves room for the suffix `.localhost`, and
/// for the characters that are added to form the name of the TLS Secret.
const MAX_NAME_BYTES: usize = 220;
/// The limit for a path, and for a name before its conversion to ASCII.
const MAX_TEXT_BYTES: usize = 1024;
const FIELDS: [&str; 4] = ["name", "port", "path", "redirect_from"];

/// The requests that go to one port of a service, or that are redirected to another route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// In lower-case ASCII, without a final dot.
    pub name: String,
    /// A prefix of whole segments. Only the root ends with a slash.
    pub path: String,
    pub port: u16,
    /// The host to which the requests are redirected.
    pub redirect: Option<String>,
}

impl Route {
    pub(super) fn is_local(&self) -> bool {
        is_local(&self.name)
    }
}

/// Whether browsers resolve a name to their own machine (RFC 6761).
pub(super) fn is_local(name: &str) -> bool {
    name.rsplit('.').next() == Some("localhost")
}

/// Consumes `x-domain`. `ports` are the container's TCP ports that the file names.
pub fn take(service: &mut Mapping<'_>, ports: &BTreeSet<u16>) -> Result<Vec<Route>> {
    let items = service.list(KEY);
    refuse(service, "unknown key. Instead, write `x-domain`, which also takes a list.")?;
    parse_all(items, ports).with_context(|| service.path(KEY))
}

/// Fails with `reason` if the keys contain `x-domain` or a misspelling of it. Compose ignores
/// unknown extensions, but ignoring a misplaced or misspelled `x-domain` would take the site down.
pub fn refuse(keys: &Mapping<'_>, reason: &str) -> Result<()> {
    let is_domain = |key: &&str| {
        let letters: String = key.chars().filter(char::is_ascii_alphanumeric).collect();
        ["xdomain", "xdomains"].iter().any(|it| letters.eq_ignore_ascii_case(it))
    };
    match keys.keys().find(is_domain) {
        Some(key) => bail!("{}: {reason}", keys.path(key)),
        None => Ok(()),
    }
}

fn parse_all(items: Vec<Value>, ports: &BTreeSet<u16>) -> Result<Vec<Route>> {
    ensure!(items.len() <= MAX_ROUTES, "a service can have at most {MAX_ROUTES} entries");
    let mut routes: Vec<Route> = Vec::new();
    for item in items {
        for route in parse(item, ports)? {
            let Route { name, path, port, .. } = &route;
            match routes.iter().find(|it| it.name == *name && it.path == *path) {
                Some(same) if *same == route => {}
                Some(other) if other.redirect.is_some() || route.redirect.is_some() => {
                    bail!("{name}{path} is in `redirect_from`, so it cannot be listed elsewhere")
                }
                Some(other) => {
                    bail!("{name}{path} leads to both port {} and port {port}", other.port)
                }
                None => routes.push(route),
            }
            ensure!(routes.len() <= MAX_ROUTES, "a service can have at most {MAX_ROUTES} names");
        }
    }
    Ok(routes)
}

/// Parses one entry into its route, followed by the routes that redirect to it. An empty name,
/// which results from an unset variable, gives no route.
fn parse(item: Value, ports: &BTreeSet<u16>) -> Result<Vec<Route>> {
    let fields = match item {
        Value::Object(fields) => fields,
        name => Map::from_iter([("name".to_owned(), name)]),
    };
    if let Some(key) = fields.keys().find(|it| !FIELDS.contains(&it.as_str())) {
        bail!("unknown key {key:?}: expected name, port, path or redirect_from");
    }
    ensure!(fields.contains_key("name"), "name is missing");
    let text = |key: &str| match fields.get(key).filter(|it| !it.is_null()) {
        Some(value) => scalar(value).map(|it| it.trim().to_owned()).context(key.to_owned()),
        None => Ok(String::new()),
    };
    let name = text("name")?;
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let target = Route {
        name: parse_name(&name)?,
        path: parse_path(&text("path")?)?,
        port: choose_port(&text("port")?, ports)?,
        redirect: None,
    };
    let others = match fields.get("redirect_from") {
        Some(Value::Array(names)) => names.as_slice(),
        None | Some(Value::Null) => &[],
        Some(name) => std::slice::from_ref(name),
    };
    let mut routes = vec![target.clone()];
    for other in others {
        let other = scalar(other).context("redirect_from")?;
        if !other.trim().is_empty() {
            let name = parse_name(other.trim()).context("redirect_from")?;
            routes.push(Route { name, redirect: Some(target.name.clone()), ..target.clone() });
        }
    }
    Ok(routes)
}

fn parse_name(text: &str) -> Result<String> {
    let too_long = || format!("a name can have at most {MAX_NAME_BYTES} characters");
    ensure!(text.len() <= MAX_TEXT_BYTES, too_long());
    let invalid = |advice: &str| anyhow::anyhow!("invalid name {text:?}: {advice}");
    let expected = "expected a DNS name such as shop.example.com";
    if text.contains(['/', ':']) {
        return Err(invalid(
            "write the host alone, as in shop.example.com. For a port or a path, use the long \
             form with `name`, `port` and `path`.",
        ));
    }
    if text.contains('*') {
        return Err(invalid("a wildcard gets no certificate. List each name instead."));
    }
    if text.contains([',', ' ']) {
        return Err(invalid("write several names as a list"));
    }
    // The parser would decode percent signs.
    let name = match Host::parse(text.strip_suffix('.').unwrap_or(text)) {
        Ok(Host::Domain(name)) if !text.contains('%') => name,
        _ => return Err(invalid(expected)),
    };
    let are_labels = name.split('.').all(|label| dns1123_label(label).is_empty());
    if !are_labels || !name.contains('.') && name != "localhost" {
        return Err(invalid(expected));
    }
    ensure!(name.len() <= MAX_NAME_BYTES, too_long());
    Ok(name)
}

fn parse_path(text: &str) -> Result<String> {
    ensure!(text.len() <= MAX_TEXT_BYTES, "a path can have at most {MAX_TEXT_BYTES} characters");
    let path = text.strip_suffix('/').unwrap_or(text);
    if path.is_empty() {
        return Ok("/".to_owned());
    }
    let is_segment = |segment: &str| {
        !["", ".", ".."].contains(&segment)
            && segment.chars().all(|c| c.is_ascii_alphanumeric() || "-._~@:+,=".contains(c))
    };
    ensure!(
        path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment)),
        "invalid path {text:?}: expected a prefix such as /api, without a pattern or a query"
    );
    Ok(path.to_owned())
}

fn choose_port(text: &str, ports: &BTreeSet<u16>) -> Result<u16> {
    if !text.is_empty() {
        let port = text.parse().ok().filter(|port| *port > 0);
        return port.with_context(|| format!("invalid port {text:?}: expected 1 to 65535"));
    }
    match Vec::from_iter(ports.iter().take(3))[..] {
        [] => Ok(DEFAULT_PORT),
        [only] => Ok(*only),
        [first, second, ..] => bail!(
            "the service has several ports, such as {first} and {second}. Choose one, as in \
             `x-domain: {{name: NAME, port: {first}}}`."
        ),
    }
}
