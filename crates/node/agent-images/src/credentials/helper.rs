//! Docker's credential helpers: `docker-credential-NAME get` reads a registry's address and prints
//! its credentials.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use kontiki_runtime::Credentials;
use serde::Deserialize;
use tokio::process::Command;

use super::program;

/// The address under which `docker login` stores the credentials for Docker Hub.
const HUB_ADDRESS: &str = "https://index.docker.io/v1/";
/// The user name that marks a secret as an identity token.
const TOKEN_USER: &str = "<token>";
/// The output of a helper that has no credentials for a registry.
const NOT_FOUND: &[u8] = b"credentials not found in native keychain";

/// The helpers that the machine's Docker config names. This type is never read from a pull secret:
/// anyone who can create a pod could then choose a program that runs as root, and get the machine's
/// credentials for any registry.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Helpers {
    /// Helpers by registry. An empty name means that the registry's credentials are in the file
    /// itself.
    cred_helpers: BTreeMap<String, String>,
    /// The helper for all other registries.
    creds_store: String,
}

impl Helpers {
    /// The program for a registry, and the address to ask it for.
    pub fn find(&self, registry: &str) -> Option<(String, String)> {
        let address = match registry {
            "docker.io" => HUB_ADDRESS,
            other => other,
        };
        let own = self.cred_helpers.get(address).or_else(|| {
            let mut all = self.cred_helpers.iter();
            all.find_map(|(key, name)| (super::prefix(key) == registry).then_some(name))
        });
        let name = own.unwrap_or(&self.creds_store);
        (!name.is_empty()).then(|| (format!("docker-credential-{name}"), address.to_owned()))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    #[serde(default)]
    username: String,
    secret: String,
}

/// Asks a helper, which is looked up in `search_path` or else in the agent's `PATH`.
pub async fn get(
    program: &str,
    address: &str,
    search_path: Option<&OsStr>,
) -> Result<Option<Credentials>, program::Error> {
    if program.contains('/') {
        return Err(program::Error::Missing);
    }
    let mut command = Command::new(program);
    command.arg("get").envs(search_path.map(|it| ("PATH", it)));
    let output = program::run(command, address.as_bytes()).await?;
    if output.stdout.trim_ascii() == NOT_FOUND {
        return Ok(None);
    }
    let Response { username, secret } = output.json(program)?;
    if secret.is_empty() {
        return Ok(None);
    }
    let mut credentials = Credentials { registry: address.to_owned(), ..Credentials::default() };
    if username == TOKEN_USER {
        credentials.identity_token = secret;
    } else {
        credentials.username = username;
        credentials.password = secret;
    }
    Ok(Some(credentials))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn helper_of_a_registry_takes_precedence_over_the_store() {
        let helpers = r#"{"credsStore": "pass", "credHelpers": {
            "gcr.example": "gcloud", "https://old.example/": "old", "file.example": ""
        }}"#;
        let helpers: Helpers = serde_json::from_str(helpers).unwrap();
        for (registry, name, address) in [
            ("gcr.example", "gcloud", "gcr.example"),
            ("old.example", "old", "old.example"),
            ("gcr.example:5000", "pass", "gcr.example:5000"),
            ("docker.io", "pass", HUB_ADDRESS),
        ] {
            let expected = (format!("docker-credential-{name}"), address.to_owned());
            assert_eq!(helpers.find(registry), Some(expected));
        }
        assert_eq!(helpers.find("file.example"), None);
        assert_eq!(Helpers::default().find("docker.io"), None);
    }
}
