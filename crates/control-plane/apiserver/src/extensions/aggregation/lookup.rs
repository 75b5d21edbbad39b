//! Looks up aggregated API servers and their cached documents, for discovery and for forwarding
//! requests.

use std::sync::Arc;

use kontiki_kinds::extensions::api_service::RESOURCE;
use serde_json::Value;

use super::{Aggregation, DecodedApiService, Delegation, OpenApiDocument, delegations};
use crate::extensions::outbound::Peer;
use crate::server::ApiServer;

impl ApiServer {
    pub fn aggregation(&self) -> &Aggregation {
        &self.0.aggregation
    }

    /// The aggregated API server for a group version, if there is one.
    pub fn delegation(&self, group: &str, version: &str) -> Option<Delegation> {
        let name = format!("{version}.{group}");
        let object = self.store().snapshot().find(RESOURCE, "", &name)?;
        let read = object.typed::<DecodedApiService>().ok()?;
        read.0.clone()
    }

    /// All aggregated API servers, in discovery order.
    pub fn delegations(&self) -> Vec<Delegation> {
        delegations(&self.store().snapshot())
    }

    /// How to connect to an aggregated API server.
    pub fn peer_of(&self, delegation: &Delegation) -> Peer {
        Peer {
            destination: delegation.destination.clone(),
            trust: delegation.trust.clone(),
            identity: self.0.aggregation.identity.read().clone(),
        }
    }

    /// The OpenAPI documents of all delegated versions, as they were last fetched.
    pub fn openapi_documents(&self) -> Vec<Arc<OpenApiDocument>> {
        let local_kinds = self.kinds();
        let described = self.0.aggregation.openapi.read();
        let others = described.values();
        others
            .filter(|document| !local_kinds.has_version(&document.group, &document.version))
            .cloned()
            .collect()
    }

    /// The resources of a delegated version, as they were last fetched.
    pub fn resource_list(&self, delegation: &Delegation) -> Option<Arc<Value>> {
        self.0.aggregation.resource_lists.read().get(&delegation.name).cloned()
    }
}
