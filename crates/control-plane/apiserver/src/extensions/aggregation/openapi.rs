//! The OpenAPI v3 documents of aggregated API servers. They are fetched again when their URL in the
//! server's index changes, because it contains a hash of the document. If a server only has OpenAPI
//! v2, that is converted.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::limits;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{Delegation, OpenApiDocument};
use crate::extensions::outbound::{Error, ExchangeError};
use crate::server::ApiServer;

mod version_2;

/// The index of the v3 documents, and the required prefix of their URLs.
const INDEX: &str = "/openapi/v3";
/// The fallback for servers without that index.
const VERSION_2: &str = "/openapi/v2";
/// How long a v2 document is cached, because its URL contains no hash.
const V2_CACHE_MS: u64 = 60_000;

impl ApiServer {
    /// Refreshes the cached OpenAPI document. A failure does not affect the server's availability.
    pub(super) async fn refresh_openapi(&self, delegation: &Delegation) {
        let path = format!("apis/{}/{}", delegation.group, delegation.version);
        let url = match self.fetch(delegation, INDEX).await {
            Ok(index) => document_url(&index, &path),
            Err(ExchangeError::Http(Error::Code(404))) => Some(VERSION_2.to_owned()),
            Err(_) => None,
        };
        let Some(url) = url else {
            return;
        };
        let now_ms = self.now_unix_ms();
        let described = &self.0.aggregation.openapi;
        let cached = described.read().get(&delegation.name).map(Arc::clone);
        if cached.is_some_and(|cached| {
            let is_recent = now_ms.saturating_sub(cached.fetched_ms) < V2_CACHE_MS;
            cached.url == url && (url != VERSION_2 || is_recent)
        }) {
            return;
        }
        let json = match self.fetch(delegation, &url).await {
            Ok(json) if url == VERSION_2 => {
                let Ok(document) = serde_json::from_slice::<Value>(&json) else {
                    return;
                };
                Bytes::from(version_2::to_v3(&document, &format!("/{path}/")).to_string())
            }
            Ok(json) => json,
            Err(error) => {
                tracing::debug!(apiservice = delegation.name, %error, "failed to fetch the OpenAPI document");
                return;
            }
        };
        if json.len() > limits::EXTENSION_DISCOVERY_BYTES {
            return;
        }
        let hash = hex::encode_upper(Sha256::digest(&json));
        let description = OpenApiDocument {
            group: delegation.group.clone(),
            version: delegation.version.clone(),
            json,
            hash,
            url,
            fetched_ms: now_ms,
        };
        let mut described = described.write();
        described.insert(delegation.name.clone(), Arc::new(description));
    }
}

/// The URL that an index lists for `path`.
fn document_url(index: &[u8], path: &str) -> Option<String> {
    let index: Value = serde_json::from_slice(index).ok()?;
    let url = index["paths"][path]["serverRelativeURL"].as_str()?;
    url.starts_with(INDEX).then(|| url.to_owned())
}
