//! Requests to either cluster, with retries, pagination and discovery.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIGroupList, APIResource, APIResourceList};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::backoff::Backoff;
use kontiki_base::json::from_value;
use kontiki_base::retry::Policy;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::Response;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::object::{CRD, Object, Resource, SECRET, escape};

/// The number of lists in flight. The source may be serving production.
pub const CONCURRENT_READS: usize = 8;
/// The number of objects that an import holds in memory for each cluster.
pub const MAX_OBJECTS: usize = 500_000;
const PAGE_SIZE: usize = 500;
/// The page size for kinds whose objects reach 1 MiB, so that a page fits into a response.
const SMALL_PAGE_SIZE: usize = 40;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// Attempts while the server throttles the client: about a minute.
const MAX_THROTTLED_ATTEMPTS: u32 = 18;
/// Attempts while the server is unavailable: about six seconds, which outlasts an election.
const MAX_FAILED_ATTEMPTS: u32 = 7;
const RETRY_DELAY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct Api {
    client: ApiClient,
}

pub struct Discovery {
    /// All versions of each resource, the preferred one first.
    pub resources: Vec<Rc<Resource>>,
    /// The versions of groups that did not answer, with the error.
    pub failures: Vec<(String, anyhow::Error)>,
}

impl Api {
    pub fn new(client: ApiClient) -> Self {
        Self { client }
    }

    pub fn connect(config: &ClientConfig) -> Result<Self> {
        Ok(Self::new(ApiClient::new(config)?))
    }

    pub fn client(&self) -> &ApiClient {
        &self.client
    }

    /// Sends a request, and repeats it while the server is busy or unavailable. A `PATCH` is a JSON
    /// merge patch. A repeated `POST` can find the object that its first attempt has created.
    pub async fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Response> {
        let body = body.map_or_else(Bytes::new, |body| Bytes::from(body.to_string()));
        let mut attempts =
            Policy::attempts(MAX_THROTTLED_ATTEMPTS).with_backoff(RETRY_DELAY).start();
        attempts.next().await;
        loop {
            let request = self.client.send_with(method, path, &[], body.clone());
            let result = timeout(REQUEST_TIMEOUT, request)
                .await
                .with_context(|| format!("{method} {path} got no response"))?;
            let limit = match result.as_ref().map(|it| it.code) {
                Ok(429) => MAX_THROTTLED_ATTEMPTS,
                Ok(502..=504) | Err(_) => MAX_FAILED_ATTEMPTS,
                Ok(_) => 1,
            };
            if attempts.count() >= limit || !attempts.next().await {
                return result;
            }
        }
    }

    /// Returns `None` if the object does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Value>> {
        let response = self.send("GET", path, None).await?;
        if response.code == 404 { Ok(None) } else { response.json().map(Some) }
    }

    /// Reads `path` until `is_reached` accepts it or `limit` has passed, and returns the last
    /// result. An object that does not exist is `null`.
    pub async fn poll(
        &self,
        path: &str,
        limit: Duration,
        is_reached: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let last = poll_until(|| self.get(path), limit, is_reached).await?;
        last.with_context(|| format!("GET {path} got no response"))
    }

    /// The objects in a namespace, or in the whole cluster if `namespace` is empty.
    pub async fn list(&self, resource: &Rc<Resource>, namespace: &str) -> Result<Vec<Object>> {
        let limit = match resource.group_kind() {
            SECRET | CRD | ("", "ConfigMap") => SMALL_PAGE_SIZE,
            _ => PAGE_SIZE,
        };
        let collection = resource.collection(namespace);
        let mut objects = Vec::new();
        let mut token = String::new();
        for _ in 0..=MAX_OBJECTS / limit {
            let path = format!("{collection}?limit={limit}&continue={}", escape(&token));
            let mut page = self.send("GET", &path, None).await?.json()?;
            token = Meta::new(&page).text("continue").to_owned();
            let Some(Value::Array(found)) = page.get_mut("items").map(Value::take) else {
                bail!("the response to {collection} is not a list");
            };
            for json in found {
                ensure!(json["metadata"].is_object(), "an item of {collection} has no metadata");
                objects.push(Object::new(resource, json));
            }
            if token.is_empty() {
                return Ok(objects);
            }
        }
        bail!("{collection} has more than {MAX_OBJECTS} objects. Import fewer namespaces at once.")
    }

    /// Finds the resources of the API versions that `is_wanted` accepts. It asks for each version
    /// separately, because clusters before 1.27 have no aggregated discovery.
    pub async fn discover(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Discovery> {
        let groups = self.send("GET", "/apis", None).await?.json()?;
        let list: APIGroupList = from_value(&groups).context("invalid list of API groups")?;
        let mut versions = vec!["v1"];
        for group in &list.groups {
            let preferred = group.preferred_version.as_ref().map_or("", |it| &it.group_version);
            let all = group.versions.iter().map(|it| it.group_version.as_str());
            versions.push(preferred);
            versions.extend(all.filter(|it| *it != preferred));
        }
        versions.retain(|it| !it.is_empty() && is_wanted(it));
        let results: Vec<_> = stream::iter(&versions)
            .map(|it| self.resources(it))
            .buffered(CONCURRENT_READS)
            .collect()
            .await;
        let mut discovery = Discovery { resources: Vec::new(), failures: Vec::new() };
        for (version, result) in versions.iter().zip(results) {
            match result {
                Ok(resources) => discovery.resources.extend(resources),
                Err(error) if *version == "v1" => return Err(error),
                Err(error) => discovery.failures.push((String::from(*version), error)),
            }
        }
        Ok(discovery)
    }

    async fn resources(&self, api_version: &str) -> Result<Vec<Rc<Resource>>> {
        let root = if api_version.contains('/') { "apis" } else { "api" };
        let list = self.send("GET", &format!("/{root}/{api_version}"), None).await?.json()?;
        let list: APIResourceList = from_value(&list).context("invalid list of resources")?;
        let is_stored = |entry: &APIResource| {
            let has_verb = |verb: &str| entry.verbs.iter().any(|it| it == verb);
            has_verb("list") && has_verb("create") && !entry.name.contains('/')
        };
        let to_resource = |entry: APIResource| {
            Rc::new(Resource {
                api_version: api_version.to_owned(),
                kind: entry.kind,
                plural: entry.name,
                is_namespaced: entry.namespaced,
            })
        };
        Ok(list.resources.into_iter().filter(is_stored).map(to_resource).collect())
    }
}

/// Returns `None` if no read has finished within `limit`.
async fn poll_until<F: Future<Output = Result<Option<Value>>>>(
    read: impl Fn() -> F,
    limit: Duration,
    is_reached: impl Fn(&Value) -> bool,
) -> Result<Option<Value>> {
    let mut last: Option<Value> = None;
    let attempts = async {
        loop {
            last = Some(read().await?.unwrap_or(Value::Null));
            if last.as_ref().is_some_and(&is_reached) {
                return anyhow::Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(limit, attempts).await.unwrap_or(Ok(()))?;
    Ok(last)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_responses_count_towards_the_limit_of_a_poll() {
        let reads = &Cell::new(0_u32);
        let read = move || async move {
            sleep(Duration::from_secs(10)).await;
            reads.set(reads.get() + 1);
            anyhow::Ok(Some(Value::from(reads.get())))
        };
        let short = Duration::from_secs(5);
        let long = Duration::from_secs(25);
        assert_eq!(poll_until(read, long, |_| false).await.unwrap(), Some(Value::from(2)));
        assert_eq!(poll_until(read, long, |_| true).await.unwrap(), Some(Value::from(3)));
        assert_eq!(poll_until(read, short, |_| true).await.unwrap(), None);
    }
}
