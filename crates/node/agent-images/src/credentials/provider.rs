//! The kubelet's credential provider plugins, with which clouds give a machine access to their
//! registries (upstream `pkg/credentialprovider/plugin`). A plugin reads a
//! `CredentialProviderRequest` and prints a `CredentialProviderResponse`.

pub mod config;

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_runtime::Credentials;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::process::Command;
use tokio::time::Instant;

use self::config::{CredentialProvider, GoDuration};
use super::single_flight::SingleFlight;
use super::{Entry, matching, program, registry_of};

/// The maximum number of cached responses. Further ones are used but not cached.
const MAX_CACHED: usize = 4096;

type Auths = BTreeMap<String, Entry>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    kind: String,
    cache_key_type: Scope,
    cache_duration: Option<GoDuration>,
    auth: Option<Auths>,
}

/// The images that a response is valid for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
enum Scope {
    Image,
    Registry,
    Global,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CacheKey {
    provider: String,
    scope: Scope,
    name: String,
}

impl CacheKey {
    fn new(provider: &CredentialProvider, scope: Scope, repository: &str) -> Self {
        let name = match scope {
            Scope::Image => repository,
            Scope::Registry => registry_of(repository),
            Scope::Global => "",
        };
        Self { provider: provider.name.clone(), scope, name: name.to_owned() }
    }
}

struct Cached {
    auths: Auths,
    since: Instant,
    lifetime: Duration,
}

/// Runs plugins, and caches their responses in memory.
#[derive(Default)]
pub struct ProviderClient {
    cache: Mutex<BTreeMap<CacheKey, Cached>>,
    running: SingleFlight<Result<Auths, program::Error>>,
}

impl ProviderClient {
    /// The credentials that a plugin has for a repository, the most specific first.
    pub async fn get(
        &self,
        provider: &CredentialProvider,
        repository: &str,
    ) -> Result<Vec<Credentials>, program::Error> {
        let auths = match self.cached(provider, repository) {
            Some(auths) => auths,
            None => {
                let request = self.request(provider, repository);
                let request = self.running.run(&provider.name, repository, request);
                request.await?
            }
        };
        Ok(matching(auths, repository))
    }

    fn cached(&self, provider: &CredentialProvider, repository: &str) -> Option<Auths> {
        let mut cache = self.cache.lock();
        cache.retain(|_, cached| cached.since.elapsed() < cached.lifetime);
        let mut scopes = [Scope::Image, Scope::Registry, Scope::Global].into_iter();
        let cached =
            scopes.find_map(|scope| cache.get(&CacheKey::new(provider, scope, repository)));
        cached.map(|cached| cached.auths.clone())
    }

    async fn request(
        &self,
        provider: &CredentialProvider,
        repository: &str,
    ) -> Result<Auths, program::Error> {
        let mut command = Command::new(&provider.program);
        let env = provider.env.iter().flatten();
        command.args(provider.args.iter().flatten());
        command.envs(env.map(|variable| (&variable.name, &variable.value)));
        let request = serde_json::json!({
            "apiVersion": provider.api_version,
            "kind": "CredentialProviderRequest",
            "image": repository,
        });
        let output = program::run(command, format!("{request}\n").as_bytes()).await?;
        let response: Response = output.json(&provider.name)?;
        if response.kind != "CredentialProviderResponse" {
            let cause = "the kind is not CredentialProviderResponse";
            return Err(program::Error::InvalidResponse(cause));
        }
        if response.api_version != provider.api_version {
            let cause = "the apiVersion differs from that of the request";
            return Err(program::Error::InvalidResponse(cause));
        }
        let auths = response.auth.unwrap_or_default();
        let lifetime = response.cache_duration;
        let GoDuration(lifetime) = lifetime.unwrap_or(provider.default_cache_duration);
        let mut cache = self.cache.lock();
        if !lifetime.is_zero() && cache.len() < MAX_CACHED {
            let key = CacheKey::new(provider, response.cache_key_type, repository);
            let cached = Cached { auths: auths.clone(), since: Instant::now(), lifetime };
            cache.insert(key, cached);
        }
        Ok(auths)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::TempDir;

    const VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

    /// A plugin that prints a valid response with `overrides`, and logs its argument, a variable
    /// and its request.
    fn plugin(dir: &TempDir, overrides: &Value) -> CredentialProvider {
        let mut response = json!({
            "apiVersion": VERSION, "kind": "CredentialProviderResponse", "cacheKeyType": "Image",
            "auth": {"*.example": {"username": "u", "password": "p"}, "other.test": {"username": "no"}},
        });
        let fields = response.as_object_mut().unwrap();
        fields.extend(overrides.as_object().unwrap().clone());
        let script = format!("echo \"$1 $REGION $(cat)\" >>\"$0.log\"; echo '{response}'");
        program::write_script(&dir.join("cloud"), &script);
        let mut provider: CredentialProvider = serde_json::from_value(json!({
            "name": "cloud", "apiVersion": VERSION, "matchImages": ["*.example"], "defaultCacheDuration": "1h",
            "args": ["get"], "env": [{"name": "REGION", "value": "north"}],
        }))
        .unwrap();
        provider.program = dir.join("cloud");
        provider
    }

    fn calls(dir: &TempDir) -> Vec<String> {
        let log = std::fs::read_to_string(dir.join("cloud.log")).unwrap();
        log.lines().map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn response_is_cached_for_its_scope_and_duration() {
        for (overrides, n_calls) in [
            (json!({"cacheKeyType": "Global"}), 1),
            (json!({"cacheKeyType": "Registry"}), 2),
            (json!({"cacheKeyType": "Image"}), 3),
            (json!({"cacheDuration": "0s"}), 4),
        ] {
            let dir = TempDir::new();
            let client = ProviderClient::default();
            let provider = plugin(&dir, &overrides);
            for repository in ["a.example/x", "a.example/x", "a.example/y", "b.example/x"] {
                let found = client.get(&provider, repository).await.unwrap();
                let users: Vec<_> = found.iter().map(|it| it.username.as_str()).collect();
                assert_eq!(users, ["u"]);
            }
            assert_eq!(calls(&dir).len(), n_calls, "{overrides}");
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(3601)).await;
            tokio::time::resume();
            client.get(&provider, "a.example/x").await.unwrap();
            assert_eq!(calls(&dir).len(), n_calls + 1, "{overrides}");
        }
    }

    #[tokio::test]
    async fn plugin_gets_its_arguments_environment_and_request() {
        let dir = TempDir::new();
        let client = ProviderClient::default();
        let provider = plugin(&dir, &json!({"auth": null}));
        assert_eq!(client.get(&provider, "a.example/x").await, Ok(Vec::new()));
        let request = calls(&dir).remove(0);
        let request = request.strip_prefix("get north ").unwrap();
        let kind = "CredentialProviderRequest";
        let expected = json!({"apiVersion": VERSION, "kind": kind, "image": "a.example/x"});
        assert_eq!(serde_json::from_str::<Value>(request).unwrap(), expected);
    }

    #[tokio::test]
    async fn invalid_response_is_an_error() {
        for overrides in [
            json!({"kind": "Status"}),
            json!({"apiVersion": "v1"}),
            json!({"cacheKeyType": "Pod"}),
            json!({"cacheDuration": "soon"}),
        ] {
            let dir = TempDir::new();
            let client = ProviderClient::default();
            let found = client.get(&plugin(&dir, &overrides), "a.example/x").await;
            let is_invalid = matches!(found, Err(program::Error::InvalidResponse(_)));
            assert!(is_invalid, "{overrides}");
        }
    }
}
