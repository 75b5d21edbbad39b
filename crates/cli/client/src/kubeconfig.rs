//! kubeconfig files: which ones a command reads, and how Kontiki writes and updates its own.

mod admin;
mod failover;
mod merge;
pub mod shared;

use std::path::{Path, PathBuf};

pub use admin::{write, write_with_replicas};
use anyhow::{Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_io::files;
use merge::MergedKubeconfig;

use crate::config::ClientConfig;

/// The name of the cluster and of the context in the kubeconfigs that Kontiki writes.
const CONTEXT: &str = "kontiki";
/// The name of the user in these kubeconfigs.
const USER: &str = "kontiki-admin";
/// The extension of a cluster entry that lists the endpoints of its replicas.
const REPLICAS_EXTENSION: &str = "kontiki.io/replicas";

/// The flags that select a cluster, as in kubectl. Every client command has them.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct KubeconfigArgs {
    /// Kubeconfig file [default: $KUBECONFIG, or else ~/.kontiki/kubeconfig, or else ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the current context]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
}

impl KubeconfigArgs {
    /// Uses `path` unless `--kubeconfig` was given.
    pub fn or_file(mut self, path: Option<PathBuf>) -> Self {
        self.kubeconfig = self.kubeconfig.or(path);
        self
    }

    /// The files to read: `--kubeconfig`, or else the files of `KUBECONFIG` that exist, or else that of `kontiki up`, or else
    /// kubectl's. If none exists, the first candidate is returned, so that the error names it.
    pub fn files(&self) -> Vec<PathBuf> {
        if let Some(path) = &self.kubeconfig {
            return vec![path.clone()];
        }
        let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let listed: Vec<PathBuf> = std::env::split_paths(&variable)
            .filter(|path| !path.as_os_str().is_empty())
            .collect();
        let mut existing = listed.clone();
        existing.retain(|path| path.exists());
        if !existing.is_empty() {
            return existing;
        }
        if let Some(first) = listed.into_iter().next() {
            return vec![first];
        }
        let own = files::default_data_dir().join("kubeconfig");
        let kubectl = files::default_kubectl_config();
        // If our own file is merely inaccessible, falling back would silently select another cluster.
        let falls_back = matches!(own.try_exists(), Ok(false)) && kubectl.exists();
        vec![if falls_back { kubectl } else { own }]
    }

    /// These flags as command-line arguments.
    pub fn to_args(&self) -> Vec<String> {
        let file = self.kubeconfig.as_ref().map(|it| it.display().to_string());
        [("--kubeconfig", file), ("--context", self.context.clone())]
            .into_iter()
            .filter_map(|(flag, value)| Some([flag.to_owned(), value?]))
            .flatten()
            .collect()
    }

    /// Loads the selected context, and runs its credential plugin if it has one.
    pub async fn load(&self) -> Result<ClientConfig> {
        self.resolve(&self.read()?).await
    }

    /// The context's namespace.
    pub fn namespace(&self) -> Result<String> {
        Ok(self.read()?.namespace().to_owned())
    }

    fn read(&self) -> Result<MergedKubeconfig> {
        MergedKubeconfig::read(&self.files(), self.context.as_deref())
    }

    async fn resolve(&self, merged: &MergedKubeconfig) -> Result<ClientConfig> {
        let mut config = merged.static_config()?;
        if let Some(pair) = &config.identity {
            kontiki_pki::check_kubeconfig_dates(&pair.cert_pem)?;
        }
        merged.check_unsupported_fields(&config)?;
        config.options.proxy = merged.proxy()?;
        config.options.impersonation = merged.impersonation()?;
        // As in kubectl, a static token takes precedence over a plugin.
        match merged.exec_plugin()? {
            Some(plugin) if config.token.is_none() => config.with_exec_plugin(plugin).await,
            _ => Ok(config),
        }
    }
}

/// Reads the current context of a kubeconfig that Kontiki has written, without a proxy, impersonation or credential plugin.
pub fn read(path: &Path) -> Result<ClientConfig> {
    MergedKubeconfig::read(&[path.to_owned()], None)?.static_config()
}

/// Replaces a renewed certificate and the authorities in kubeconfig files, and leaves everything else in them unchanged.
pub fn replace(paths: &[PathBuf], old: &ClientConfig, ca_pem: &str, cert_pem: &str) -> Result<()> {
    let old_cert = old.identity.as_ref().map_or("", |pair| &pair.cert_pem);
    replace_data(paths, &[(&old.ca_pem, ca_pem), (old_cert, cert_pem)])
}

/// Replaces the contents of `*-data` fields, each given as its old and its new text.
pub fn replace_data(paths: &[PathBuf], changes: &[(&str, &str)]) -> Result<()> {
    let before: Vec<String> = paths
        .iter()
        .map(|it| files::read(it))
        .collect::<Result<_>>()?;
    let mut after = before.clone();
    for (old, new) in changes {
        let (old, new) = (STANDARD.encode(old), STANDARD.encode(new));
        if old.is_empty() || !after.iter().any(|text| text.contains(&old)) {
            let paths: Vec<String> = paths.iter().map(|it| it.display().to_string()).collect();
            bail!(
                "{} does not embed its certificates (certificate-authority-data, client-certificate-data)",
                paths.join(", ")
            );
        }
        for text in &mut after {
            *text = text.replace(&old, &new);
        }
    }
    for ((path, before), after) in paths.iter().zip(&before).zip(&after) {
        if before != after {
            files::write_private(path, after.as_bytes())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_pki::CertKeyPair;

    use super::*;

    pub(super) fn pair(cert_pem: &str) -> CertKeyPair {
        let (cert_pem, key_pem) = (cert_pem.into(), "KEY\n".into());
        CertKeyPair { cert_pem, key_pem }
    }

    #[test]
    fn written_kubeconfig_can_be_read_and_renewed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        let pair = pair("CERT\n");
        write(&path, "https://127.0.0.1:6443", "CA\n", &pair).unwrap();
        let client_config = read(&path).unwrap();
        assert_eq!(client_config.endpoint(), "127.0.0.1:6443");
        assert_eq!(client_config.ca_pem, "CA\n");
        assert_eq!(client_config.identity, Some(pair.clone()));

        let paths = [path.clone()];
        replace(&paths, &client_config, "OTHER\n", "NEW\n").unwrap();
        let renewed = read(&path).unwrap();
        assert_eq!(renewed.ca_pem, "OTHER\n");
        let cert_pem = "NEW\n".into();
        assert_eq!(renewed.identity, Some(CertKeyPair { cert_pem, ..pair }));
        assert!(replace(&paths, &client_config, "X", "Y").is_err());
    }

    #[test]
    fn rewrite_keeps_user_edits() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        let pair = pair("CERT\n");
        let write =
            |port| write(&path, &format!("https://127.0.0.1:{port}"), "CA\n", &pair).unwrap();
        write(1);
        let edited = files::read(&path)
            .unwrap()
            .replace("user: k", "namespace: dev\n    user: k");
        std::fs::write(&path, &edited).unwrap();
        write(1);
        assert_eq!(files::read(&path).unwrap(), edited);
        write(2);
        assert_eq!(read(&path).unwrap().server, "https://127.0.0.1:2");
    }

    #[test]
    fn missing_file_suggests_kontiki_up() {
        let error = read(Path::new("/nonexistent/kubeconfig")).unwrap_err();
        let error = format!("{error:#}");
        assert!(error.contains("kontiki up"), "{error}");
    }
}
