//! Reads and merges kubeconfig files with `kube-client`, and resolves one context. As in kubectl, the first file that defines a
//! name wins.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use kontiki_io::files;
use kontiki_pki::{Pair, elliptic};
use kube_client::config::{AuthInfo, Cluster, Context, ExecConfig, Kubeconfig, KubeconfigError};
use serde::Deserialize as _;

use super::REPLICAS_EXTENSION;
use crate::config::{Access, ConnectOptions};

/// One or more kubeconfig files, with a selected context.
pub struct MergedKubeconfig {
    /// The file names, for errors.
    files: String,
    kubeconfig: Kubeconfig,
    context: Context,
    cluster: Cluster,
    user: AuthInfo,
}

impl MergedKubeconfig {
    /// Selects `context`, or else the current context.
    pub fn read(paths: &[PathBuf], context: Option<&str>) -> Result<Self> {
        let files = paths
            .iter()
            .map(|path| path.display().to_string())
            .collect::<Vec<_>>()
            .join(", ");
        let mut kubeconfig = Kubeconfig::default();
        for path in paths {
            kubeconfig = kubeconfig
                .merge(read_file(path)?)
                .with_context(|| format!("failed to merge {files}"))?;
        }
        let name = context
            .map(str::to_owned)
            .or(kubeconfig.current_context)
            .with_context(|| {
                format!("{files} has no current context; select one with --context")
            })?;
        let context = kubeconfig
            .contexts
            .iter()
            .find(|entry| entry.name == name)
            .and_then(|entry| entry.context.clone())
            .with_context(|| {
                let names: Vec<&str> = kubeconfig
                    .contexts
                    .iter()
                    .map(|entry| &*entry.name)
                    .collect();
                format!(
                    "there is no context {name:?} in {files}, which has: {}",
                    names.join(", ")
                )
            })?;
        let cluster = kubeconfig
            .clusters
            .iter()
            .find(|entry| entry.name == context.cluster)
            .and_then(|entry| entry.cluster.clone())
            .with_context(|| format!("there is no cluster {:?} in {files}", context.cluster))?;
        let user = match context.user.as_deref() {
            None | Some("") => None,
            Some(user) => kubeconfig
                .auth_infos
                .iter()
                .find(|entry| entry.name == user)
                .with_context(|| format!("there is no user {user:?} in {files}"))?
                .auth_info
                .clone(),
        };
        kubeconfig.current_context = Some(name);
        Ok(Self {
            files,
            kubeconfig,
            context,
            cluster,
            user: user.unwrap_or_default(),
        })
    }

    pub fn namespace(&self) -> &str {
        self.context
            .namespace
            .as_deref()
            .filter(|name| !name.is_empty())
            .unwrap_or("default")
    }

    pub fn cluster_name(&self) -> &str {
        &self.context.cluster
    }

    /// The endpoints of the cluster's replicas, if the file lists them.
    pub fn replicas(&self) -> Result<Option<Vec<String>>> {
        self.cluster
            .extensions
            .iter()
            .flatten()
            .find(|entry| entry.name == REPLICAS_EXTENSION)
            .map(|entry| Vec::deserialize(&entry.extension["endpoints"]))
            .transpose()
            .with_context(|| format!("{}: invalid extension {REPLICAS_EXTENSION}", self.files))
    }

    /// The settings that only depend on files: everything but the proxy and the credential plugin.
    pub fn static_config(&self) -> Result<Access> {
        let Self { cluster, user, .. } = self;
        // `kube-client` only exposes the key and the token by serializing them.
        let secrets = serde_json::to_value(user)?;
        let ca = pem(
            cluster.certificate_authority_data.as_deref(),
            cluster.certificate_authority.as_deref(),
        )?;
        let cert = pem(
            user.client_certificate_data.as_deref(),
            user.client_certificate.as_deref(),
        )?;
        let key = pem(
            secrets["client-key-data"].as_str(),
            user.client_key.as_deref(),
        )?;
        let token = match (
            secrets["token"].as_str().filter(|token| !token.is_empty()),
            &user.token_file,
        ) {
            (Some(token), _) => Some(token.to_owned()),
            // `kube-client` would send the file's final newline.
            (None, Some(file)) => Some(files::read(Path::new(file))?.trim().to_owned()),
            (None, None) => None,
        };
        Ok(Access {
            server: normalize_server(cluster.server.as_deref().unwrap_or_default()).with_context(
                || {
                    format!(
                        "{}: invalid server of cluster {:?}",
                        self.files,
                        self.cluster_name()
                    )
                },
            )?,
            ca_pem: ca.unwrap_or_default(),
            identity: cert.zip(key).map(|(cert_pem, key_pem)| Pair {
                cert_pem,
                key_pem: elliptic::from_kubeconfig(&key_pem),
            }),
            token,
            options: ConnectOptions {
                skips_tls_verification: cluster.insecure_skip_tls_verify == Some(true),
                tls_server_name: cluster.tls_server_name.clone(),
                ..ConnectOptions::default()
            },
        })
    }

    /// The proxy from `proxy-url`, or from `HTTPS_PROXY` and `NO_PROXY`. As in kubectl, the variables do not apply to loopback.
    pub fn proxy(&self, client_config: &Access) -> Result<Option<Uri>> {
        if client_config.is_loopback()
            && self.cluster.proxy_url.as_deref().is_none_or(str::is_empty)
        {
            return Ok(None);
        }
        let Some(proxy) = kube_client::Config::try_from(self.kubeconfig.clone())?.proxy_url else {
            return Ok(None);
        };
        match proxy.scheme_str() {
            None => Ok(Some(format!("http://{proxy}").parse()?)),
            Some("http" | "socks5" | "socks5h") => Ok(Some(proxy)),
            // The URL is not quoted, because it may contain a password.
            Some(other) => bail!("unsupported proxy scheme {other:?}: expected http or socks5"),
        }
    }

    /// The user's credential plugin, if there is one.
    pub fn exec_plugin(&self) -> Result<Option<ExecConfig>> {
        let mut plugin = self.user.exec.clone();
        if let Some(plugin) = plugin.as_mut().filter(|plugin| plugin.provide_cluster_info) {
            plugin.cluster = Some((&self.cluster).try_into()?);
        }
        Ok(plugin)
    }
}

fn read_file(path: &Path) -> Result<Kubeconfig> {
    // For better errors than those of `kube-client`, which also panics on truncated UTF-16.
    let mut readable = files::read(path);
    if matches!(path.try_exists(), Ok(false)) {
        readable = readable.context(
            "no cluster is configured: run `kontiki up`, or specify a kubeconfig with --kubeconfig",
        );
    }
    readable?;
    let mut kubeconfig = Kubeconfig::read_from(path)
        .map_err(|error| match error {
            KubeconfigError::Parse(error) => files::yaml_error(*error),
            other => anyhow!("{other}"),
        })
        .with_context(|| format!("failed to parse {} as a kubeconfig", path.display()))?;
    // kubectl writes an empty name for "none", which must not hide the current context of a later file.
    kubeconfig.current_context.take_if(|name| name.is_empty());
    Ok(kubeconfig)
}

/// Returns `https://host:port`, followed by the URL's path if it has one.
fn normalize_server(server: &str) -> Result<String> {
    const EXPECTED: &str = "expected https://HOST[:PORT][/PATH]";
    let url = url::Url::parse(server).context(EXPECTED)?;
    ensure!(url.scheme() == "https", EXPECTED);
    let (host, port) = (url.host_str().context(EXPECTED)?, url.port().unwrap_or(443));
    Ok(format!(
        "https://{host}:{port}{}",
        url.path().trim_end_matches('/')
    ))
}

/// PEM text from a `*-data` field, or else from a file.
fn pem(data: Option<&str>, file: Option<&str>) -> Result<Option<String>> {
    let Some(data) = data else {
        return file.map(|file| files::read(Path::new(file))).transpose();
    };
    let decoded = STANDARD
        .decode(data.trim())
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    decoded
        .map(Some)
        .context("a certificate or key in the kubeconfig is not base64-encoded PEM")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_file_wins_and_context_can_be_selected() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        file("ca.pem", "CA".to_owned());
        let kubeconfig_text = |name: &str, user: &str| {
            format!(
                "clusters:\n- name: {name}\n  cluster: {{server: 'https://{name}', certificate-authority: ca.pem}}\n\
                 contexts:\n- name: {name}\n  context: {{cluster: {name}, user: me, namespace: {name}}}\n\
                 users:\n- name: me\n  user: {{token: {user}}}\n"
            )
        };
        let empty = file("empty", "clusters: null\ncurrent-context: ''\n".to_owned());
        let one = file("one", kubeconfig_text("one", "first"));
        let two = file(
            "two",
            kubeconfig_text("two", "second") + "current-context: two\n",
        );
        let paths = [empty.clone(), one, two];
        for (chosen, name) in [(None, "two"), (Some("one"), "one")] {
            let merged = MergedKubeconfig::read(&paths, chosen).unwrap();
            let client_config = merged.static_config().unwrap();
            assert_eq!(client_config.server, format!("https://{name}:443"));
            assert_eq!(client_config.token.as_deref(), Some("first"));
            assert_eq!(client_config.ca_pem, "CA");
            assert_eq!(merged.namespace(), name);
        }
        let error = MergedKubeconfig::read(&paths, Some("three"))
            .err()
            .unwrap()
            .to_string();
        assert!(error.ends_with("which has: one, two"), "{error}");
        let error = MergedKubeconfig::read(&[empty], None).err().unwrap();
        assert!(error.to_string().contains("--context"), "{error}");
    }

    #[test]
    fn server_url_is_normalized() {
        for (server, expected) in [
            ("https://api.example.com", "https://api.example.com:443"),
            ("https://[fd00::1]:6443/", "https://[fd00::1]:6443"),
            ("https://h/k8s/clusters/c/", "https://h:443/k8s/clusters/c"),
        ] {
            assert_eq!(normalize_server(server).unwrap(), expected);
        }
        for other in ["http://10.0.0.1:80", "10.0.0.1"] {
            assert!(normalize_server(other).is_err(), "{other}");
        }
    }
}
