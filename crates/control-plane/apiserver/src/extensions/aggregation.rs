//! API aggregation: group versions that another server, behind a Service, provides under this
//! server's URL.
//!
//! An APIService that refers to a Service configures this. Requests for its version are forwarded
//! on behalf of the user (`delegation`). Every replica regularly checks whether the server is
//! available, for its own discovery; the leader writes the result to the condition `Available`
//! (`availability`). A server that is unavailable does not affect other group versions.
//!
//! Forwarding a client's HTTP request is the job of `kontiki-rest`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_kinds::extensions::api_service::{RESOURCE, available_condition};
use kontiki_state::Snapshot;
use parking_lot::RwLock;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::extensions::outbound::{Destination, Identity, Trust, parse_ca_bundle};

mod authorize;
mod availability;
mod lookup;
mod openapi;
#[cfg(test)]
mod tests;

pub use authorize::RequestInfo;

/// An APIService whose version is provided by another server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegation {
    /// Name of the APIService.
    pub name: String,
    pub group: String,
    pub version: String,
    /// Groups with a higher priority come first in discovery.
    pub group_priority: i64,
    /// Order among versions of the group.
    pub version_priority: i64,
    /// Whether the last availability check succeeded.
    pub is_available: bool,
    destination: Destination,
    trust: Trust,
}

/// A decoded APIService; `None` if it is served locally.
struct DecodedApiService(Option<Delegation>);

impl<'de> Deserialize<'de> for DecodedApiService {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let object = Value::deserialize(deserializer)?;
        let spec = &object["spec"];
        if spec["service"].is_null() {
            return Ok(Self(None));
        }
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let trust = if spec["insecureSkipTLSVerify"] == true {
            Trust::Insecure
        } else {
            parse_ca_bundle(&spec["caBundle"])
        };
        Ok(Self(Some(Delegation {
            name: text(&object["metadata"]["name"]),
            group: text(&spec["group"]),
            version: text(&spec["version"]),
            group_priority: spec["groupPriorityMinimum"].as_i64().unwrap_or_default(),
            version_priority: spec["versionPriority"].as_i64().unwrap_or_default(),
            is_available: available_condition(&object)
                .is_some_and(|found| found["status"] == "True"),
            destination: Destination::from_service_ref(&spec["service"]),
            trust,
        })))
    }
}

/// The client certificate for aggregated API servers, and their cached discovery and OpenAPI
/// documents.
#[derive(Default)]
pub struct Aggregation {
    identity: RwLock<Option<Arc<Identity>>>,
    /// The last fetched resource lists, by APIService name.
    resource_lists: RwLock<BTreeMap<String, Arc<Value>>>,
    /// The last fetched OpenAPI documents, by APIService name.
    openapi: RwLock<BTreeMap<String, Arc<OpenApiDocument>>>,
}

/// The OpenAPI v3 document of a version that another server serves.
#[derive(Debug)]
pub struct OpenApiDocument {
    pub group: String,
    pub version: String,
    pub json: Bytes,
    pub hash: String,
    /// The URL from the server's index. It changes with the document.
    url: String,
    /// When it was fetched, in Unix milliseconds.
    fetched_ms: u64,
}

impl Aggregation {
    /// Sets the front-proxy certificate, which makes aggregated API servers trust the user headers
    /// of forwarded requests.
    pub fn set_identity(&self, identity: Identity) {
        *self.identity.write() = Some(Arc::new(identity));
    }
}

fn delegations(snapshot: &Snapshot) -> Vec<Delegation> {
    let objects = snapshot.list(RESOURCE, None, None);
    let mut found: Vec<Delegation> =
        objects.filter_map(|object| object.typed::<DecodedApiService>().ok()?.0.clone()).collect();
    found.sort_by_key(|delegation| {
        let priorities = (delegation.group_priority, delegation.version_priority);
        (-priorities.0, delegation.group.clone(), -priorities.1)
    });
    found
}
