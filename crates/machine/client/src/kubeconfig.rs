//! kubeconfig files: which ones a command reads, and how Kontiki writes and updates its own.

mod admin;
mod contexts;
mod failover;
mod identity;
mod merge;
mod recognize;
mod select;
pub mod shared;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, OnceLock};

pub use admin::{write, write_for_cluster};
use anyhow::{Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub use contexts::{KnownContext, context_for};
pub use identity::{ClusterIdentity, recorded_id};
use kontiki_io::files;
use kontiki_io::style::{self, Style};
use merge::MergedKubeconfig;
pub(crate) use recognize::has_own_authority;
use select::DefaultFiles;
pub use select::{NoCluster, Selection};

use crate::config::ClientConfig;

/// The context of the default local cluster. The administrator's kubeconfig of any other cluster
/// has a context of this name too, and the names of its other entries begin with it.
const CONTEXT: &str = "kontiki";
/// The extension of a cluster entry that lists the endpoints of its replicas.
const REPLICAS_EXTENSION: &str = "kontiki.io/replicas";

/// The directory beside `~/.kontiki` that holds the named local clusters.
pub const NAMED_CLUSTERS: &str = ".kontiki-clusters";

/// The flags that select a cluster, as in kubectl. Every client command has them.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct KubeconfigArgs {
    /// Kubeconfig file [default: $KUBECONFIG, or else ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: kubectl's if it is Kontiki, or else the local cluster]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// Cached, so that a long-running command keeps its cluster when the user switches contexts.
    #[arg(skip)]
    selection: Arc<OnceLock<Selection>>,
}

impl KubeconfigArgs {
    /// Uses `path` unless `--kubeconfig` was given.
    pub fn or_file(self, path: Option<PathBuf>) -> Self {
        Self {
            kubeconfig: self.kubeconfig.or(path),
            context: self.context,
            selection: Arc::default(),
        }
    }

    /// The flags for a second cluster: `context` in the file `path`, or else in the same files.
    pub fn with_context_of(&self, path: Option<PathBuf>, context: Option<String>) -> Self {
        let kubeconfig = path.or_else(|| self.kubeconfig.clone());
        Self { kubeconfig, context, selection: Arc::default() }
    }

    /// The files that the command reads; none if it has no cluster.
    pub fn files(&self) -> Vec<PathBuf> {
        self.selection().map(|it| it.files.clone()).unwrap_or_default()
    }

    /// Chooses the files and the context on the first call, and prints a note if the choice may
    /// surprise a user of kubectl.
    pub fn selection(&self) -> Result<&Selection> {
        if let Some(selection) = self.selection.get() {
            return Ok(selection);
        }
        let selection = self.select()?;
        Ok(self.selection.get_or_init(|| selection))
    }

    fn select(&self) -> Result<Selection> {
        let context = self.context.as_deref().filter(|name| !name.is_empty());
        if let Some(path) = &self.kubeconfig {
            return Ok(Selection::new(vec![path.clone()], context));
        }
        let listed = listed_files(&std::env::var_os("KUBECONFIG").unwrap_or_default());
        if listed.is_empty() {
            let selection = DefaultFiles::of_user().select(context)?;
            if let Some(name) = &selection.passed_over {
                note(&format!(
                    "kubectl's current context {name:?} is not a Kontiki cluster, so this command \
                     is using the local cluster instead"
                ));
            }
            return Ok(selection);
        }
        // Scripts select their cluster with `KUBECONFIG`, so there is no fallback to another
        // cluster.
        let selection = Selection::new(listed, context);
        if context.is_none()
            && let Ok(merged) = selection.read()
            && matches!(recognize::from_kubeconfig(&merged), Ok(Some(false)))
            && merged.uses_https()
        {
            let name = merged.name();
            note(&format!(
                "using the context {name:?} of $KUBECONFIG, which is not a Kontiki cluster"
            ));
        }
        Ok(selection)
    }

    /// The URL of the selected context's server.
    pub fn server(&self) -> Result<String> {
        Ok(self.anonymous_config()?.server)
    }

    /// The server and the CAs of the selected context, without the credentials.
    pub fn anonymous_config(&self) -> Result<ClientConfig> {
        self.read()?.anonymous_config()
    }

    /// The name of the selected context.
    pub fn context_name(&self) -> Result<String> {
        Ok(self.read()?.name().to_owned())
    }

    /// Whether `--context` was given.
    pub fn has_context_flag(&self) -> bool {
        self.context.is_some()
    }

    /// Whether the selected context leads to a cluster of `kontiki start`. Any other cluster counts
    /// as servers, even at a loopback address, which may be the end of a tunnel.
    pub fn is_local(&self) -> Result<bool> {
        Ok(self.read()?.is_local())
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
        self.selection()?.read()
    }

    async fn resolve(&self, merged: &MergedKubeconfig) -> Result<ClientConfig> {
        let mut config = merged.static_config()?;
        if let Some(pair) = &config.identity {
            kontiki_pki::check_kubeconfig_dates(&pair.cert_pem)?;
        }
        merged.check_unsupported_fields(&config)?;
        config.options.local_name = DefaultFiles::of_user().local_name(merged).map(String::from);
        config.options.proxy = merged.proxy()?;
        config.options.impersonation = merged.impersonation()?;
        // As in kubectl, a static token takes precedence over a plugin.
        match merged.exec_plugin()? {
            Some(plugin) if config.token.is_none() => config.with_exec_plugin(plugin).await,
            _ => Ok(config),
        }
    }
}

/// The name of the administrator's user entry for the cluster entry `name`.
pub fn user_of(name: &str) -> String {
    format!("{name}-admin")
}

/// The files of `KUBECONFIG` that exist, each once. If none exists, the first is returned, so that
/// the error names it.
fn listed_files(variable: &OsStr) -> Vec<PathBuf> {
    let listed = || std::env::split_paths(variable).filter(|path| !path.as_os_str().is_empty());
    let mut files = Vec::new();
    for path in listed() {
        if !matches!(path.try_exists(), Ok(false)) && !files.contains(&path) {
            files.push(path);
        }
    }
    if files.is_empty() {
        files.extend(listed().next());
    }
    files
}

/// The name and the server of a context of the user with this home directory, by default the
/// current one. Returns `None` if the kubeconfig cannot be read or shows that the cluster is not
/// Kontiki. No server is contacted.
pub fn kontiki_context(home: &Path, context: Option<&str>) -> Option<(String, ClientConfig)> {
    let mut files = listed_files(&std::env::var_os("KUBECONFIG").unwrap_or_default());
    if files.is_empty() {
        files.push(home.join(".kube/config"));
    }
    let merged = MergedKubeconfig::read(&files, context).ok()?;
    let is_foreign = recognize::from_kubeconfig(&merged).ok()? == Some(false);
    if is_foreign {
        return None;
    }
    let server = merged.anonymous_config().ok()?;
    Some((merged.name().to_owned(), server))
}

/// Prints a remark about the choice of the cluster, once per process.
fn note(message: &str) {
    static NOTE: Once = Once::new();
    let line = [Style::Warning.of("note:"), " ".into(), message.into()];
    NOTE.call_once(|| style::write_stderr_line(&line));
}

/// Reads the current context of a kubeconfig that Kontiki has written, without a proxy,
/// impersonation or credential plugin.
pub fn read(path: &Path) -> Result<ClientConfig> {
    MergedKubeconfig::read(&[path.to_owned()], None)?.static_config()
}

/// Replaces a renewed certificate and the authorities in kubeconfig files, and leaves everything
/// else in them unchanged.
pub fn replace(paths: &[PathBuf], old: &ClientConfig, ca_pem: &str, cert_pem: &str) -> Result<()> {
    let old_cert = old.identity.as_ref().map_or("", |pair| &pair.cert_pem);
    replace_data(paths, &[(&old.ca_pem, ca_pem), (old_cert, cert_pem)])
}

/// Replaces the contents of `*-data` fields, each given as its old and its new text.
pub fn replace_data(paths: &[PathBuf], changes: &[(&str, &str)]) -> Result<()> {
    let before: Vec<String> = paths.iter().map(|it| files::read(it)).collect::<Result<_>>()?;
    let mut after = before.clone();
    for (old, new) in changes {
        let old = STANDARD.encode(old);
        let new = STANDARD.encode(new);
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
        let cert_pem = cert_pem.into();
        let key_pem = "KEY\n".into();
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
        let edited = files::read(&path).unwrap().replace("user: k", "namespace: dev\n    user: k");
        std::fs::write(&path, &edited).unwrap();
        write(1);
        assert_eq!(files::read(&path).unwrap(), edited);
        write(2);
        assert_eq!(read(&path).unwrap().server, "https://127.0.0.1:2");
    }

    #[test]
    fn variable_may_list_missing_and_repeated_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let list = format!(":/nonexistent:{0}:{0}", file.path().display());
        assert_eq!(listed_files(list.as_ref()), [file.path()]);
        let missing = listed_files("/nonexistent/a:/nonexistent/b".as_ref());
        assert_eq!(missing, [Path::new("/nonexistent/a")]);
        assert!(listed_files(":".as_ref()).is_empty());
    }

    #[test]
    fn missing_file_suggests_kontiki_up() {
        let error = read(Path::new("/nonexistent/kubeconfig")).unwrap_err();
        let error = format!("{error:#}");
        assert!(error.contains("kontiki start"), "{error}");
    }
}
