//! Combines kubeconfig files like kubectl: if several files contain an entry of the same name, the first one is used.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::{Access, REPLICAS_EXTENSION};
use crate::files;
use crate::pki::{Pair, elliptic};

/// One file, or several over one another.
#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Config {
    /// The files' names, for errors.
    #[serde(skip)]
    files: String,
    current_context: Option<String>,
    // kubectl writes `null` for an empty list.
    clusters: Option<Vec<NamedCluster>>,
    contexts: Option<Vec<NamedContext>>,
    users: Option<Vec<NamedUser>>,
}

#[derive(Deserialize)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority_data: Option<String>,
    certificate_authority: Option<PathBuf>,
    extensions: Option<Vec<NamedExtension>>,
}

#[derive(Deserialize)]
struct NamedExtension {
    name: String,
    #[serde(default)]
    extension: serde_json::Value,
}

#[derive(Deserialize)]
struct NamedContext {
    name: String,
    context: ContextEntry,
}

#[derive(Deserialize)]
struct ContextEntry {
    cluster: String,
    user: String,
    namespace: Option<String>,
}

#[derive(Deserialize)]
struct NamedUser {
    name: String,
    user: User,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    client_certificate_data: Option<String>,
    client_certificate: Option<PathBuf>,
    client_key_data: Option<String>,
    client_key: Option<PathBuf>,
    token: Option<String>,
    exec: Option<serde_json::Value>,
}

impl Config {
    /// Reads files.
    pub fn read(paths: &[PathBuf]) -> Result<Self> {
        let mut all = Self::default();
        for path in paths {
            let one = Self::read_one(path)?;
            let name = path.display().to_string();
            all.files = match all.files.as_str() {
                "" => name,
                files => format!("{files}, {name}"),
            };
            let current = one.current_context.filter(|name| !name.is_empty());
            all.current_context = all.current_context.or(current);
            join(&mut all.clusters, one.clusters);
            join(&mut all.contexts, one.contexts);
            join(&mut all.users, one.users);
        }
        Ok(all)
    }

    fn read_one(path: &Path) -> Result<Self> {
        let mut text = files::read(path);
        if matches!(path.try_exists(), Ok(false)) {
            text = text.context("no cluster is configured here: run `kontiki up`, or name a kubeconfig with --kubeconfig");
        }
        let text = text?;
        let config: Result<Self, _> = serde_saphyr::from_str(&text);
        let mut config = config
            .map_err(files::yaml_error)
            .with_context(|| format!("{} is no kubeconfig", path.display()))?;
        // Files that it names are found from where it is.
        let folder = path.parent().unwrap_or(Path::new("."));
        let clusters = config.clusters.iter_mut().flatten();
        let authorities = clusters.map(|entry| &mut entry.cluster.certificate_authority);
        let users = config.users.iter_mut().flatten();
        let pairs = users.flat_map(|entry| {
            let user = &mut entry.user;
            [&mut user.client_certificate, &mut user.client_key]
        });
        for file in authorities.chain(pairs).flatten() {
            *file = folder.join(&*file);
        }
        Ok(config)
    }

    fn context(&self, name: Option<&str>) -> Result<&ContextEntry> {
        let files = &self.files;
        let Some(name) = name.or(self.current_context.as_deref()) else {
            bail!("{files} has no current context; name one with --context");
        };
        let mut contexts = self.contexts.iter().flatten();
        let found = contexts.find(|entry| entry.name == name);
        let found = found.with_context(|| {
            let known: Vec<&str> = self.contexts.iter().flatten().map(|it| &*it.name).collect();
            let known = known.join(", ");
            format!("there is no context {name:?} in {files}, which has: {known}")
        })?;
        Ok(&found.context)
    }

    /// The namespace of a context, or of the current one.
    pub fn namespace(&self, context: Option<&str>) -> Result<String> {
        let namespace = self.context(context)?.namespace.clone();
        let namespace = namespace.filter(|name| !name.is_empty());
        Ok(namespace.unwrap_or_else(|| "default".to_owned()))
    }

    /// The name of a context's cluster entry.
    pub fn cluster_name(&self, context: Option<&str>) -> Result<&str> {
        Ok(&self.context(context)?.cluster)
    }

    fn cluster(&self, context: Option<&str>) -> Result<&Cluster> {
        let (name, files) = (self.cluster_name(context)?, &self.files);
        let mut clusters = self.clusters.iter().flatten();
        let entry = clusters.find(|entry| entry.name == name);
        let entry = entry.with_context(|| format!("{files} lacks its context's cluster"))?;
        Ok(&entry.cluster)
    }

    /// The endpoints of the replicas of a context's cluster, if the file lists them.
    pub fn replicas(&self, context: Option<&str>) -> Result<Option<Vec<String>>> {
        let mut extensions = self.cluster(context)?.extensions.iter().flatten();
        let found = extensions.find(|entry| entry.name == REPLICAS_EXTENSION);
        found
            .map(|entry| Vec::deserialize(&entry.extension["endpoints"]))
            .transpose()
            .with_context(|| format!("{}: invalid extension {REPLICAS_EXTENSION}", self.files))
    }

    /// What a client needs for a context, or for the current one.
    pub fn access(&self, context: Option<&str>) -> Result<Access> {
        let files = &self.files;
        let cluster = self.cluster(context)?;
        let context = self.context(context)?;
        let mut users = self.users.iter().flatten();
        let user = users.find(|entry| entry.name == context.user);
        let user = user.with_context(|| format!("{files} lacks its context's user"))?;
        let user = &user.user;
        let ca = inline(
            &cluster.certificate_authority_data,
            cluster.certificate_authority.as_deref(),
        )?;
        let cert = inline(
            &user.client_certificate_data,
            user.client_certificate.as_deref(),
        )?;
        let key = inline(&user.client_key_data, user.client_key.as_deref())?;
        let Some(ca_pem) = ca else {
            bail!("{files} names no certificate authority")
        };
        if user.exec.is_some() {
            bail!(
                "{files} has a program log its user in (exec), which only kubectl does; name a kubeconfig with a certificate or token"
            );
        }
        Ok(Access {
            server: with_port(&cluster.server)?,
            ca_pem,
            identity: cert.zip(key).map(|(cert_pem, key_pem)| Pair {
                cert_pem,
                key_pem: elliptic::from_kubeconfig(&key_pem),
            }),
            token: user.token.clone(),
        })
    }
}

fn join<T>(all: &mut Option<Vec<T>>, more: Option<Vec<T>>) {
    all.get_or_insert_default()
        .extend(more.into_iter().flatten());
}

/// `https://host:port` of a server that may leave out the port.
fn with_port(server: &str) -> Result<String> {
    let url = url::Url::parse(server).with_context(|| format!("{server:?} is no server"))?;
    match (url.scheme(), url.host_str(), url.path()) {
        ("https", Some(host), "" | "/") => {
            let port = url.port_or_known_default().unwrap_or(443);
            Ok(format!("https://{host}:{port}"))
        }
        _ => bail!("the server {server} is none of the form https://HOST:PORT, which this needs"),
    }
}

fn inline(data: &Option<String>, file: Option<&Path>) -> Result<Option<String>> {
    match (data, file) {
        (Some(data), _) => {
            let bytes = STANDARD
                .decode(data.trim())
                .context("kubeconfig holds bad base64")?;
            Ok(Some(
                String::from_utf8(bytes).context("kubeconfig holds no PEM")?,
            ))
        }
        (None, Some(file)) => files::read(file).map(Some),
        (None, None) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_lie_over_one_another_and_a_context_may_be_chosen() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        file("ca.pem", "CA".to_owned());
        let of = |name: &str, user: &str| {
            format!(
                "clusters:\n- name: {name}\n  cluster: {{server: 'https://{name}', certificate-authority: ca.pem}}\n\
                 contexts:\n- name: {name}\n  context: {{cluster: {name}, user: me, namespace: {name}}}\n\
                 users:\n- name: me\n  user: {{token: {user}}}\n"
            )
        };
        let empty = file("empty", "clusters: null\ncurrent-context: ''\n".to_owned());
        let one = file("one", of("one", "first"));
        let two = file("two", of("two", "second") + "current-context: two\n");
        let config = Config::read(&[empty.clone(), one, two]).unwrap();
        for (chosen, name) in [(None, "two"), (Some("one"), "one")] {
            let access = config.access(chosen).unwrap();
            assert_eq!(access.server, format!("https://{name}:443"));
            assert_eq!(access.token.as_deref(), Some("first"));
            assert_eq!(access.ca_pem, "CA");
            assert_eq!(config.namespace(chosen).unwrap(), name);
        }
        let error = config.access(Some("three")).unwrap_err().to_string();
        assert!(error.ends_with("which has: one, two"), "{error}");
        let error = Config::read(&[empty]).unwrap().access(None).unwrap_err();
        assert!(error.to_string().contains("--context"), "{error}");
    }

    #[test]
    fn a_server_may_leave_out_its_port() {
        for (server, wanted) in [
            ("https://api.example.com", "https://api.example.com:443"),
            ("https://[fd00::1]:6443/", "https://[fd00::1]:6443"),
        ] {
            assert_eq!(with_port(server).unwrap(), wanted);
        }
        for other in ["http://10.0.0.1:80", "https://h/k8s/clusters/c", "10.0.0.1"] {
            assert!(with_port(other).is_err(), "{other}");
        }
    }
}
