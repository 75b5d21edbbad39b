//! The credentials for a registry: a pod's pull secrets, then those of the cluster and of the
//! machine (upstream `pkg/credentialprovider`).

mod helper;
pub mod machine;
pub(super) mod program;
pub mod provider;
mod single_flight;

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, Secret};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::pod::image::Reference;
use kontiki_base::resources;
use kontiki_runtime::Credentials;
use kontiki_settings::CREDENTIALS_SECRET;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Entry {
    username: String,
    password: String,
    /// `user:password` in base64.
    auth: String,
    identitytoken: String,
}

/// The part of the Docker config format that is read from both pull secrets and the machine's file.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Config {
    auths: BTreeMap<String, Entry>,
}

/// Credentials from a pull secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryAuth {
    pub credentials: Credentials,
    pub secret: PullSecret,
}

/// Identifies a pull secret without revealing its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullSecret {
    namespace: String,
    name: String,
    uid: String,
    /// SHA-256 of the credentials.
    pub hash: String,
}

impl PullSecret {
    fn new(secret: &Secret, credentials: &Credentials) -> Self {
        let username = &credentials.username;
        let password = &credentials.password;
        let text = format!("{:?}", [username, password, &credentials.identity_token]);
        let metadata = &secret.metadata;
        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            uid: metadata.uid.clone().unwrap_or_default(),
            hash: hex::encode(Sha256::digest(text.as_bytes())),
        }
    }

    /// Whether both are the same object, whatever it contains.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.namespace, &self.name, &self.uid) == (&other.namespace, &other.name, &other.uid)
    }
}

/// The credentials of a pod's pull secrets that may give access to an image, the most specific
/// first; and the names of pull secrets that do not exist.
pub fn from_pull_secrets(
    cache: &ObjectCache,
    pod: &Pod,
    image: &Reference<'_>,
) -> (Vec<RegistryAuth>, Vec<String>) {
    let repository = image.repository();
    let mut found = Vec::new();
    let mut missing = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    let secrets = pod.spec().image_pull_secrets.iter().flatten();
    for named in secrets.filter(|named| seen.insert(&named.name)) {
        let secret: Option<Secret> = cache.get(resources::SECRETS, pod.namespace(), &named.name);
        match secret {
            Some(secret) => {
                let all = matching(entries(&secret), &repository).into_iter();
                found.extend(all.map(|credentials| RegistryAuth {
                    secret: PullSecret::new(&secret, &credentials),
                    credentials,
                }));
            }
            None => missing.push(named.name.clone()),
        }
    }
    (found, missing)
}

/// The credentials that all nodes have for a repository, the most specific first.
pub(super) fn of_cluster(cache: &ObjectCache, repository: &str) -> Vec<Credentials> {
    matching(cluster_entries(cache), repository)
}

pub(super) fn cluster_has_any(cache: &ObjectCache) -> bool {
    cluster_entries(cache).values().any(|entry| *entry != Entry::default())
}

fn cluster_entries(cache: &ObjectCache) -> BTreeMap<String, Entry> {
    let secret: Option<Secret> = cache.get(resources::REGISTRY_CREDENTIALS, "", CREDENTIALS_SECRET);
    secret.as_ref().map(entries).unwrap_or_default()
}

fn entries(secret: &Secret) -> BTreeMap<String, Entry> {
    let data = |key: &str| secret.data.as_ref()?.get(key);
    let parsed = if let Some(json) = data(".dockerconfigjson") {
        kontiki_base::json::from_slice::<Config>(without_bom(&json.0)).map(|config| config.auths)
    } else if let Some(json) = data(".dockercfg") {
        kontiki_base::json::from_slice(without_bom(&json.0))
    } else {
        Ok(BTreeMap::new())
    };
    parsed.unwrap_or_else(|error| {
        let name = secret.metadata.name.as_deref().unwrap_or("");
        // Do not log the error's text, which could contain the secret.
        tracing::warn!(secret = name, line = error.line(), "a pull secret is malformed");
        BTreeMap::new()
    })
}

fn without_bom(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

/// The home directory of the agent, which runs as root.
fn home() -> PathBuf {
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
    home.map_or_else(|| PathBuf::from("/root"), PathBuf::from)
}

fn registry_of(repository: &str) -> &str {
    repository.split('/').next().unwrap_or(repository)
}

fn matching(entries: BTreeMap<String, Entry>, repository: &str) -> Vec<Credentials> {
    let mut found: Vec<(String, Credentials)> = entries
        .into_iter()
        // `docker login` leaves an empty entry for each registry whose credentials a helper has.
        .filter(|(_, entry)| *entry != Entry::default())
        .filter_map(|(key, entry)| {
            let prefix = prefix(&key);
            covers(&prefix, repository).then(|| (prefix, credentials(&key, entry)))
        })
        .collect();
    found.sort_by(|(a, _), (b, _)| b.cmp(a));
    found.into_iter().map(|(_, found)| found).collect()
}

fn credentials(registry: &str, entry: Entry) -> Credentials {
    let decoded = if entry.username.is_empty() { decode(&entry.auth) } else { None };
    let (username, password) = decoded.unwrap_or((entry.username, entry.password));
    Credentials {
        registry: registry.to_owned(),
        username,
        password,
        identity_token: entry.identitytoken,
    }
}

fn decode(auth: &str) -> Option<(String, String)> {
    use base64::Engine as _;
    let bytes = base64::engine::general_purpose::STANDARD.decode(auth).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let (username, password) = text.trim_end_matches('\0').split_once(':')?;
    Some((username.to_owned(), password.to_owned()))
}

/// The repository prefix of a configuration key: `registry.example` for
/// `https://registry.example/v1/`.
fn prefix(key: &str) -> String {
    let key = key
        .trim_start_matches("https://")
        .trim_start_matches("http://")
        .trim_end_matches('/')
        .trim_end_matches("/v1")
        .trim_end_matches("/v2");
    let (host, path) = key.split_at(key.find('/').unwrap_or(key.len()));
    match host {
        "index.docker.io" | "registry-1.docker.io" => format!("docker.io{path}"),
        _ => key.to_owned(),
    }
}

/// Whether a repository matches `prefix`: the same port, a path that starts with the prefix's, and
/// the same host labels, in which `*` is a wildcard.
fn covers(prefix: &str, repository: &str) -> bool {
    let split = |text: &str| {
        let (host, path) = text.split_once('/').unwrap_or((text, ""));
        let (name, port) = host.split_once(':').unwrap_or((host, ""));
        (name.to_owned(), port.to_owned(), path.to_owned())
    };
    let (name, port, path) = split(prefix);
    let (its_name, its_port, its_path) = split(repository);
    let parts = name.split('.');
    let its_parts = its_name.split('.');
    port == its_port
        && its_path.starts_with(&path)
        && parts.clone().count() == its_parts.clone().count()
        && parts.zip(its_parts).all(|(part, its)| matches_wildcard(part, its))
}

fn matches_wildcard(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => {
            text.len() >= start.len() + end.len() && text.starts_with(start) && text.ends_with(end)
        }
        None => pattern == text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_matching_follows_upstream_keyring() {
        for (entry, image, is_allowed) in [
            ("https://index.docker.io/v1/", "nginx", true),
            ("docker.io", "library/nginx:1", true),
            ("https://index.docker.io/v1/", "reg.example/nginx", false),
            ("reg.example", "reg.example/a/b:1", true),
            ("reg.example/a", "reg.example/a/b:1", true),
            ("reg.example/c", "reg.example/a/b:1", false),
            ("*.example", "reg.example/a", true),
            ("*.example", "one.reg.example/a", false),
            ("reg.example:5000", "reg.example/a", false),
            ("http://reg.example:5000/v2/", "reg.example:5000/a", true),
        ] {
            let image = Reference::parse(image).unwrap();
            let does_cover = covers(&prefix(entry), &image.repository());
            assert_eq!(does_cover, is_allowed, "{entry} {image:?}");
        }
    }

    #[test]
    fn the_most_specific_credentials_are_tried_first() {
        let config = r#"{"auths": {
            "reg.example": {"username": "all", "password": "p"},
            "reg.example/team": {"auth": "dGVhbTpzZWNyZXQ="},
            "other.example": {"username": "no"}
        }}"#;
        let config: Config = serde_json::from_str(config).unwrap();
        let found = matching(config.auths, "reg.example/team/app");
        let found: Vec<_> = found.iter().map(|it| (&*it.username, &*it.password)).collect();
        assert_eq!(found, [("team", "secret"), ("all", "p")]);
    }
}
