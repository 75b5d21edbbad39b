//! The settings for image registries: mirrors, certificate authorities, and insecure hosts.
//!
//! A host is written as in an image's name, with its port if it has one.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::error::{Error, invalid};
use crate::parsers::{items, lines, table};
use kontiki_apimachinery::pod::image::Reference;

/// The Secret in `kube-system`, in the format of a pull secret, whose credentials all nodes use.
pub const CREDENTIALS_SECRET: &str = "kontiki-registry-credentials";

const MAX_HOSTS: usize = 256;
const MAX_MIRRORS: usize = 8;
/// The length limit of a host, which is used as the name of a directory.
const MAX_HOST_BYTES: usize = 255;
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The URL of a registry or a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryUrl {
    pub is_plain_http: bool,
    pub host: String,
    /// The prefix of all repositories, such as `/hub`; usually empty.
    pub path: String,
}

fn host(text: &str) -> Result<String, Error> {
    let image = format!("{text}/image");
    let is_host = Reference::parse(&image).is_some_and(|it| it.registry == Some(text));
    if !is_host || text.len() > MAX_HOST_BYTES {
        return Err(invalid(
            text,
            "a registry as in an image's name, such as docker.io or nas:5000",
        ));
    }
    let is_hub = matches!(text, "index.docker.io" | "registry-1.docker.io");
    Ok(if is_hub { "docker.io" } else { text }.to_owned())
}

fn url(text: &str) -> Result<RegistryUrl, Error> {
    if text.contains('@') {
        // The error does not quote the value, which contains a password.
        return Err(invalid("...", "a URL without credentials, which belong in a Secret"));
    }
    let expected = "https://HOST or http://HOST";
    let (scheme, rest) = text.split_once("://").ok_or_else(|| invalid(text, expected))?;
    if !matches!(scheme, "http" | "https") {
        return Err(invalid(text, expected));
    }
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    host(authority)?;
    // Ignore a leading `/v2`, which other tools require in a mirror's URL.
    let path = path.trim_end_matches('/');
    let path = path.strip_prefix("v2/").unwrap_or(if path == "v2" { "" } else { path });
    let image = format!("{authority}/{path}");
    if !path.is_empty() && Reference::parse(&image).is_none_or(|it| it.path != path) {
        return Err(invalid(text, "a path that is valid in an image's name"));
    }
    Ok(RegistryUrl {
        is_plain_http: scheme == "http",
        host: authority.to_owned(),
        path: if path.is_empty() { String::new() } else { format!("/{path}") },
    })
}

fn within_limit<T>(by_host: BTreeMap<String, T>) -> Result<BTreeMap<String, T>, Error> {
    if by_host.len() > MAX_HOSTS { Err(Error::TooMany(MAX_HOSTS)) } else { Ok(by_host) }
}

pub(super) fn mirrors(text: &str) -> Result<BTreeMap<String, Vec<RegistryUrl>>, Error> {
    let mut mirrors = BTreeMap::<_, Vec<_>>::new();
    for (registry, urls) in table(text, "a registry and the URLs of its mirrors")? {
        let known = mirrors.entry(host(registry)?).or_default();
        for text in urls {
            let mirror = url(text)?;
            if !known.contains(&mirror) {
                known.push(mirror);
            }
            if known.len() > MAX_MIRRORS {
                return Err(Error::TooMany(MAX_MIRRORS));
            }
        }
    }
    within_limit(mirrors)
}

pub(super) fn insecure(text: &str) -> Result<BTreeMap<String, RegistryUrl>, Error> {
    let mut by_host = BTreeMap::new();
    for item in lines(text)?.flat_map(items) {
        let url = url(item)?;
        if !url.path.is_empty() || by_host.insert(host(&url.host)?, url).is_some() {
            return Err(invalid(item, "each host once, without a path"));
        }
    }
    within_limit(by_host)
}

/// Lines of hosts, each followed by the certificates that these hosts are verified with.
pub(super) fn ca_bundles(text: &str) -> Result<BTreeMap<String, String>, Error> {
    // The error does not quote the value, which may be a private key that was pasted by mistake.
    let malformed =
        || invalid("...", "a line of hosts, then certificates in PEM format, and no key");
    let mut bundles = BTreeMap::<String, String>::new();
    let mut hosts = Vec::new();
    let mut has_certificate = false;
    let mut lines = lines(text)?;
    while let Some(line) = lines.next() {
        if line == BEGIN && !hosts.is_empty() {
            let pem = certificate(&mut lines).ok_or_else(malformed)?;
            for host in &hosts {
                bundles.entry(String::clone(host)).or_default().push_str(&pem);
            }
            has_certificate = true;
        } else if line.starts_with("-----") {
            return Err(malformed());
        } else {
            if std::mem::take(&mut has_certificate) {
                hosts.clear();
            }
            for item in items(line) {
                hosts.push(host(item)?);
            }
            if hosts.len() > MAX_HOSTS {
                return Err(Error::TooMany(MAX_HOSTS));
            }
        }
    }
    if has_certificate || hosts.is_empty() { within_limit(bundles) } else { Err(malformed()) }
}

/// Reads the rest of a certificate, and returns all of it.
fn certificate<'a>(lines: &mut impl Iterator<Item = &'a str>) -> Option<String> {
    let mut body = Vec::new();
    loop {
        match lines.next()? {
            END => break,
            line => body.push(line),
        }
    }
    let der = BASE64_STANDARD.decode(body.concat()).ok()?;
    // A certificate in DER begins with the tag of an ASN.1 sequence.
    (der.first() == Some(&0x30)).then(|| format!("{BEGIN}\n{}\n{END}\n", body.join("\n")))
}
