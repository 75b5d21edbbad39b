//! kubeconfig files: written by `up`, read by every client command.

mod admin;
mod config;
mod failover;
pub mod shared;

use std::path::{Path, PathBuf};

pub use admin::{write, write_with_replicas};
use anyhow::{Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::Config;

use crate::files;
use crate::local::layout::Layout;
use crate::pki::Pair;

/// The name of the cluster and the context in kubeconfigs that we write.
const CONTEXT: &str = "kontiki";
/// The name of the user in these kubeconfigs.
const USER: &str = "kontiki-admin";
/// The extension of a cluster entry that lists the endpoints of its replicas.
const REPLICAS_EXTENSION: &str = "kontiki.io/replicas";

/// What a client needs to reach and trust the API.
#[derive(Debug, Clone)]
pub struct Access {
    /// `https://host:port`.
    pub server: String,
    /// Authority of the server's certificate.
    pub ca_pem: String,
    /// Client certificate, when there is one.
    pub identity: Option<Pair>,
    /// Bearer token, when there is one.
    pub token: Option<String>,
}

impl Access {
    /// `host:port` of the server.
    pub fn endpoint(&self) -> &str {
        self.server
            .trim_start_matches("https://")
            .trim_end_matches('/')
    }

    /// The same credentials, for another `host:port`.
    pub fn at(&self, endpoint: &str) -> Self {
        Self {
            server: format!("https://{endpoint}"),
            ..self.clone()
        }
    }

    /// Whether the server is on this machine's loopback interface.
    fn is_local(&self) -> bool {
        self.endpoint().starts_with("127.")
    }

    /// The hint for the user if the server does not respond.
    pub fn silence(&self) -> String {
        let endpoint = self.endpoint();
        let advice = if self.is_local() {
            "; `kontiki up` starts a cluster of this machine again"
        } else {
            ""
        };
        format!("no API server answers at {endpoint}{advice}")
    }
}

/// Which cluster a client command speaks to. They all have these flags, as kubectl has them.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Which {
    /// Kubeconfig of the cluster [default: $KUBECONFIG or ~/.kontiki/kubeconfig]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current one]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
}

impl Which {
    /// The cluster of a file.
    pub fn file(path: PathBuf) -> Self {
        Self {
            kubeconfig: Some(path),
            context: None,
        }
    }

    /// The same, or the cluster of `kontiki up` that is kept in a directory, if no other is named.
    pub fn or_local(self, data_dir: Option<&Path>) -> Self {
        let local = || Some(Layout::new(data_dir?).kubeconfig());
        Self {
            kubeconfig: self.kubeconfig.or_else(local),
            ..self
        }
    }

    /// The files to read: the flag's, else those of `KUBECONFIG` that are there, else that of `up`.
    pub fn files(&self) -> Vec<PathBuf> {
        if let Some(path) = &self.kubeconfig {
            return vec![path.clone()];
        }
        let named = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let named = std::env::split_paths(&named).filter(|path| !path.as_os_str().is_empty());
        let named: Vec<PathBuf> = named.collect();
        let there = named.iter().filter(|path| path.exists()).cloned();
        let there: Vec<PathBuf> = there.collect();
        match (there.is_empty(), named.first()) {
            (false, _) => there,
            // It is missed by its name.
            (true, Some(first)) => vec![first.clone()],
            (true, None) => vec![files::default_data_dir().join("kubeconfig")],
        }
    }

    /// The flags that say the same.
    pub fn words(&self) -> Vec<String> {
        let file = self.kubeconfig.as_ref().map(|it| it.display().to_string());
        let flags = [("--kubeconfig", file), ("--context", self.context.clone())];
        let given = flags
            .into_iter()
            .filter_map(|(flag, value)| Some([flag.to_owned(), value?]));
        given.flatten().collect()
    }

    /// What it takes to reach the cluster.
    pub fn access(&self) -> Result<Access> {
        let access = Config::read(&self.files())?.access(self.context.as_deref())?;
        if let Some(pair) = &access.identity {
            crate::pki::check_kubeconfig_dates(&pair.cert_pem)?;
        }
        Ok(access)
    }

    /// The context's namespace.
    pub fn namespace(&self) -> Result<String> {
        Config::read(&self.files())?.namespace(self.context.as_deref())
    }
}

/// Reads the current context of a kubeconfig.
pub fn read(path: &Path) -> Result<Access> {
    Config::read(&[path.to_owned()])?.access(None)
}

/// Replaces a renewed certificate and the authorities in kubeconfig files, and leaves everything else in them unchanged.
pub fn replace(paths: &[PathBuf], old: &Access, ca_pem: &str, cert_pem: &str) -> Result<()> {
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
                "{} does not hold its certificates itself (certificate-authority-data, client-certificate-data)",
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
    use super::*;

    #[test]
    fn what_is_written_can_be_read_and_renewed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        let pair = Pair {
            cert_pem: "CERT\n".into(),
            key_pem: "KEY\n".into(),
        };
        write(&path, "https://127.0.0.1:6443", "CA\n", &pair).unwrap();
        let access = read(&path).unwrap();
        assert_eq!(access.endpoint(), "127.0.0.1:6443");
        assert_eq!(access.ca_pem, "CA\n");
        assert_eq!(access.identity, Some(pair.clone()));

        let paths = [path.clone()];
        replace(&paths, &access, "OTHER\n", "NEW\n").unwrap();
        let renewed = read(&path).unwrap();
        assert_eq!(renewed.ca_pem, "OTHER\n");
        let cert_pem = "NEW\n".into();
        assert_eq!(renewed.identity, Some(Pair { cert_pem, ..pair }));
        assert!(replace(&paths, &access, "X", "Y").is_err());
    }

    #[test]
    fn what_people_put_into_a_kubeconfig_stays_while_it_is_good() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        let pair = Pair {
            cert_pem: "CERT\n".into(),
            key_pem: "KEY\n".into(),
        };
        let write =
            |port| write(&path, &format!("https://127.0.0.1:{port}"), "CA\n", &pair).unwrap();
        write(1);
        let theirs = files::read(&path)
            .unwrap()
            .replace("user: k", "namespace: dev\n    user: k");
        std::fs::write(&path, &theirs).unwrap();
        write(1);
        assert_eq!(files::read(&path).unwrap(), theirs);
        write(2);
        assert_eq!(read(&path).unwrap().server, "https://127.0.0.1:2");
    }

    #[test]
    fn a_missing_file_says_what_to_do() {
        let error = format!(
            "{:#}",
            read(Path::new("/nonexistent/kubeconfig")).unwrap_err()
        );
        assert!(error.contains("kontiki up"), "{error}");
    }
}
