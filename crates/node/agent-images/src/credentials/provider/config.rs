//! Reads and validates a kubelet's `CredentialProviderConfig`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use kontiki_apimachinery::duration;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::credentials::{covers, prefix};

const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
/// The files of a directory that are read.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

#[derive(Debug, thiserror::Error)]
#[error("invalid credential provider config {path}: {cause}")]
pub struct Error {
    path: PathBuf,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Syntax(String),
    #[error("expected the kind CredentialProviderConfig of kubelet.config.k8s.io/v1")]
    Kind,
    #[error("the list of providers is empty")]
    Empty,
    #[error("provider {0:?}: {1}")]
    Provider(String, &'static str),
    #[error("{0} is not an executable file. Check `image-credential-provider-bin-dir`.")]
    Program(PathBuf),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Config {
    api_version: String,
    kind: String,
    providers: Vec<CredentialProvider>,
}

/// One of the kubelet's credential provider plugins.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CredentialProvider {
    pub(crate) name: String,
    #[serde(skip)]
    pub(super) program: PathBuf,
    match_images: Vec<String>,
    pub(super) default_cache_duration: GoDuration,
    /// The API version of the plugin's requests and responses.
    pub(super) api_version: String,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<Variable>>,
    token_attributes: Option<IgnoredAny>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Variable {
    pub name: String,
    #[serde(default)]
    pub value: String,
}

impl CredentialProvider {
    /// Reads the providers of a file, or of a directory's files in the order of their names. Their
    /// programs are in `bin_dir`.
    pub fn load(path: &Path, bin_dir: &Path) -> Result<Vec<Self>, Error> {
        let error = |path: &Path, cause| Error { path: path.to_owned(), cause };
        let mut providers = Vec::new();
        for file in files(path).map_err(|cause| error(path, cause.into()))? {
            read(&file, bin_dir, &mut providers).map_err(|cause| error(&file, cause))?;
        }
        if providers.is_empty() {
            return Err(error(path, Cause::Empty));
        }
        Ok(providers)
    }

    pub(crate) fn matches(&self, repository: &str) -> bool {
        self.match_images.iter().any(|pattern| covers(&prefix(pattern), repository))
    }

    fn problem(&self, earlier: &[Self]) -> Option<&'static str> {
        let name = self.name.as_str();
        if ["", ".", ".."].contains(&name) || name.contains(['/', ' ']) {
            Some("the name must be a file name, without slashes or spaces")
        } else if earlier.iter().any(|other| other.name == name) {
            Some("the provider is configured twice")
        } else if !is_version_of("credentialprovider.kubelet.k8s.io/", &self.api_version) {
            Some("expected the apiVersion credentialprovider.kubelet.k8s.io/v1")
        } else if self.match_images.is_empty() || self.match_images.iter().any(String::is_empty) {
            Some("matchImages must list at least one registry, and must not contain an empty entry")
        } else if self.token_attributes.is_some() {
            Some(
                "tokenAttributes is not supported. Remove the field to use the machine's identity.",
            )
        } else {
            None
        }
    }
}

fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let extension = file.extension().unwrap_or_default();
        if file.is_file() && EXTENSIONS.iter().any(|it| extension == *it) {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

fn read(file: &Path, bin_dir: &Path, providers: &mut Vec<CredentialProvider>) -> Result<(), Cause> {
    let text = fs::read_to_string(file)?;
    // An excerpt in the error could show the value of a variable, which may be a cloud's key.
    let options = serde_saphyr::options! { with_snippet: false };
    let text = text.trim_start_matches('\u{feff}');
    let config = serde_saphyr::from_str_with_options(text, options);
    let config: Config = config.map_err(|error| Cause::Syntax(error.to_string()))?;
    let is_known = is_version_of("kubelet.config.k8s.io/", &config.api_version);
    if !is_known || config.kind != "CredentialProviderConfig" {
        return Err(Cause::Kind);
    }
    for mut provider in config.providers {
        if let Some(problem) = provider.problem(providers) {
            return Err(Cause::Provider(provider.name, problem));
        }
        provider.program = std::path::absolute(bin_dir.join(&provider.name))?;
        let is_executable = |it: fs::Metadata| it.is_file() && it.permissions().mode() & 0o111 != 0;
        if !fs::metadata(&provider.program).is_ok_and(is_executable) {
            return Err(Cause::Program(provider.program));
        }
        providers.push(provider);
    }
    Ok(())
}

fn is_version_of(group: &str, api_version: &str) -> bool {
    let version = api_version.strip_prefix(group);
    version.is_some_and(|version| VERSIONS.contains(&version))
}

/// A duration that is not negative, in Go's syntax.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct GoDuration(pub Duration);

#[derive(Debug, thiserror::Error)]
#[error("invalid duration {0:?}: expected a value such as 12h or 1m30s")]
pub(super) struct InvalidDuration(String);

impl TryFrom<String> for GoDuration {
    type Error = InvalidDuration;

    fn try_from(text: String) -> Result<Self, InvalidDuration> {
        duration::parse(&text).map(Self).map_err(|_| InvalidDuration(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::program::write_script;
    use crate::testing::TempDir;

    const CONFIG: &str = r#"apiVersion: kubelet.config.k8s.io/v1
kind: CredentialProviderConfig
providers:
- name: cloud
  matchImages: ["*.dkr.ecr.*.example", "reg.example:8080/path"]
  defaultCacheDuration: 12h
  apiVersion: credentialprovider.kubelet.k8s.io/v1
  env: [{name: KEY, value: canary}]
"#;

    fn load(files: &[(&str, &str)]) -> Result<Vec<CredentialProvider>, Error> {
        let dir = TempDir::new();
        write_script(&dir.join("cloud"), "");
        for (name, text) in files {
            fs::write(dir.join(name), text).unwrap();
        }
        CredentialProvider::load(&dir, &dir)
    }

    #[test]
    fn reads_a_kubelets_config() {
        let saved_on_windows = format!("\u{feff}{}", CONFIG.replace('\n', "\r\n"));
        let providers = load(&[("a.yaml", &saved_on_windows), ("a.yaml.bak", CONFIG)]).unwrap();
        assert_eq!(providers.len(), 1);
        assert!(providers[0].matches("1.dkr.ecr.north.example/app"));
        assert!(providers[0].matches("reg.example:8080/path/app"));
        assert!(!providers[0].matches("reg.example/path/app"));
    }

    #[test]
    fn invalid_config_is_rejected_with_its_cause() {
        for (from, to, cause) in [
            ("kind: Cred", "kind: No", "expected the kind"),
            ("name: cloud", "name: ../cloud", "without slashes"),
            ("name: cloud", "name: absent", "not an executable file"),
            ("12h", "-1h", "invalid duration"),
            ("kubelet.k8s.io/v1", "kubelet.k8s.io/v2", "the apiVersion"),
            ("  env:", "  tokenAttributes: {a: b}\n  env:", "not supported"),
            ("  env:", "  envs:", "envs"),
        ] {
            let error = load(&[("a.yaml", &CONFIG.replace(from, to))]).err();
            let message = error.unwrap().to_string();
            assert!(message.contains(cause), "{message}");
            assert!(!message.contains("canary"), "{message}");
        }
        let twice = load(&[("a.yaml", CONFIG), ("b.yml", CONFIG)]).err();
        assert!(twice.unwrap().to_string().contains("configured twice"));
        assert!(load(&[]).is_err());
    }
}
