//! The credentials of the machine, which all of its pods may use: those of the kubelet's credential
//! provider plugins, then those that Docker's own client would use.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_runtime::Credentials;
use serde::de::DeserializeOwned;

use super::helper::{self, Helpers};
use super::provider::ProviderClient;
use super::provider::config::CredentialProvider;
use super::single_flight::SingleFlight;
use super::{Config, home, matching, program, registry_of, without_bom};

/// The places where a node finds registry credentials of its own; none by default.
#[derive(Clone, Default)]
pub struct CredentialSources {
    /// The config file of Docker's client. It is read for each pull, so that `docker login` takes
    /// effect at once.
    pub docker_config: Option<PathBuf>,
    /// The search path for Docker's credential helpers; the agent's `PATH` if absent.
    pub helper_path: Option<OsString>,
    pub providers: Vec<CredentialProvider>,
}

impl CredentialSources {
    /// These plugins, and the config that `docker` uses in the agent's environment.
    pub fn from_environment(providers: Vec<CredentialProvider>) -> Self {
        let dir = std::env::var_os("DOCKER_CONFIG")
            .filter(|dir| !dir.is_empty())
            .map_or_else(|| home().join(".docker"), PathBuf::from);
        Self { docker_config: Some(dir.join("config.json")), helper_path: None, providers }
    }
}

/// A source that has failed. The pull goes on with the others, because the image may be public.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the node's Docker config {0}: {1}")]
    Unreadable(PathBuf, io::Error),
    /// serde's own message is left out, because it may quote credentials.
    #[error("the node's Docker config {0} is malformed at line {1}")]
    Malformed(PathBuf, usize),
    #[error("cannot use the node's credential helper {0}: {1}")]
    Helper(String, program::Error),
    #[error("cannot use the node's credential provider {0}: {1}")]
    Provider(String, program::Error),
}

#[derive(Default)]
pub struct MachineCredentials {
    providers: ProviderClient,
    helpers: SingleFlight<Result<Option<Credentials>, program::Error>>,
}

impl MachineCredentials {
    /// The credentials for a repository, in the order in which to try them, and the sources that
    /// have failed.
    pub async fn find(
        &self,
        sources: &CredentialSources,
        repository: &str,
    ) -> (Vec<Credentials>, Vec<Error>) {
        let mut found = Vec::new();
        let mut errors = Vec::new();
        for provider in &sources.providers {
            if !provider.matches(repository) {
                continue;
            }
            match self.providers.get(provider, repository).await {
                Ok(credentials) => found.extend(credentials),
                Err(error) => errors.push(Error::Provider(provider.name.clone(), error)),
            }
        }
        let config = sources.docker_config.as_deref().map(read_docker_config);
        let (config, helpers) = match config.transpose() {
            Ok(config) => config.unwrap_or_default(),
            Err(error) => {
                errors.push(error);
                return (found, errors);
            }
        };
        if let Some((program, address)) = helpers.find(registry_of(repository)) {
            let answer = helper::get(&program, &address, sources.helper_path.as_deref());
            match self.helpers.run(&program, &address, answer).await {
                Ok(credentials) => found.extend(credentials),
                Err(error) => errors.push(Error::Helper(program, error)),
            }
        }
        found.extend(matching(config.auths, repository));
        (found, errors)
    }
}

fn read_docker_config(path: &Path) -> Result<(Config, Helpers), Error> {
    fn parse<T: DeserializeOwned>(path: &Path, json: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(json).map_err(|it| Error::Malformed(path.to_owned(), it.line()))
    }
    let json = match std::fs::read(path) {
        Ok(json) => json,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(Error::Unreadable(path.to_owned(), error)),
    };
    match without_bom(&json).trim_ascii_end() {
        [] => Ok(Default::default()),
        json => Ok((parse(path, json)?, parse(path, json)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    const HELPER: &str = r#"[ "$1" = get ] && case $(cat) in
        basic.example) echo '{"ServerURL": "basic.example", "Username": "u", "Secret": "p"}' ;;
        token.example) echo '{"Username": "<token>", "Secret": "t"}' ;;
        broken.example) exit 2 ;;
        *) echo 'credentials not found in native keychain'; exit 1 ;;
    esac"#;

    /// The credentials as `user:password:token`, followed by the errors.
    async fn find(config: &str, repository: &str) -> Vec<String> {
        let dir = TempDir::new();
        program::write_script(&dir.join("docker-credential-test"), HELPER);
        std::fs::write(dir.join("config.json"), config).unwrap();
        let sources = CredentialSources {
            docker_config: Some(dir.join("config.json")),
            helper_path: Some(dir.as_os_str().to_owned()),
            providers: Vec::new(),
        };
        let machine = MachineCredentials::default();
        let (found, errors) = machine.find(&sources, repository).await;
        let text =
            |it: &Credentials| format!("{}:{}:{}", it.username, it.password, it.identity_token);
        let errors = errors.iter().map(Error::to_string);
        found.iter().map(text).chain(errors).collect()
    }

    #[tokio::test]
    async fn helper_gives_passwords_and_identity_tokens() {
        let config = "\u{feff}{\"auths\": {\"basic.example\": {}}, \"credsStore\": \"test\"}\r\n";
        assert_eq!(find(config, "basic.example/app").await, ["u:p:"]);
        assert_eq!(find(config, "token.example/app").await, ["::t"]);
        assert_eq!(find(config, "docker.io/library/app").await, [""; 0]);
        assert_eq!(find("", "basic.example/app").await, [""; 0]);
        let stored = r#"{"auths": {"a.example": {"auth": "dTo=", "identitytoken": "t"}}}"#;
        assert_eq!(find(stored, "a.example/app").await, ["u::t"]);
    }

    #[tokio::test]
    async fn failed_source_is_reported_and_hides_no_other() {
        for (helper, cause) in [("test", "exit status: 2"), ("absent", "not installed")] {
            let config = serde_json::json!({
                "auths": {"broken.example": {"username": "u", "password": "p"}},
                "credHelpers": {"broken.example": helper},
            });
            let found = find(&config.to_string(), "broken.example/app").await;
            assert_eq!(found[0], "u:p:");
            assert!(found[1].contains(cause), "{found:?}");
        }
        let found = find("{\n\"auths\": \"canary\"}", "a.example/app").await;
        assert!(found[0].ends_with("is malformed at line 2"), "{found:?}");
    }
}
