//! The OpenAPI v3 documents of aggregated API servers. They are fetched again when their URL in the server's index changes,
//! because it contains a hash of the document. If a server only has OpenAPI v2, that is converted.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::limits;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{Delegation, Description};
use crate::outbound::Error;
use crate::server::ApiServer;

mod version_2;

/// Where the documents are listed, and below which each has to be.
const INDEX: &str = "/openapi/v3";
/// The one document of servers that have no such list.
const VERSION_2: &str = "/openapi/v2";
/// How long that one is taken for what it was: its place tells nothing.
const VERSION_2_MS: u64 = 60_000;

impl ApiServer {
    /// Keeps what a server says of its version. One that says nothing loses nothing else.
    pub(super) async fn describe(&self, delegation: &Delegation) {
        let path = format!("apis/{}/{}", delegation.group, delegation.version);
        let url = match self.fetch(delegation, INDEX).await {
            Ok(index) => place_in(&index, &path),
            Err(Error::Code(404)) => Some(VERSION_2.to_owned()),
            Err(_) => None,
        };
        let Some(url) = url else {
            return;
        };
        let now_ms = self.now_unix_ms();
        let described = &self.0.aggregation.described;
        let known = described.read().get(&delegation.name).map(Arc::clone);
        if known.is_some_and(|known| {
            let is_recent = now_ms.saturating_sub(known.fetched_ms) < VERSION_2_MS;
            known.url == url && (url != VERSION_2 || is_recent)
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
            Err(why) => {
                tracing::debug!(apiservice = delegation.name, %why, "no OpenAPI document");
                return;
            }
        };
        if json.len() > limits::EXTENSION_DISCOVERY_BYTES {
            return;
        }
        let digest = Sha256::digest(&json);
        let hash = digest.iter().map(|byte| format!("{byte:02X}")).collect();
        let description = Description {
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

/// Where an index says that a document is.
fn place_in(index: &[u8], path: &str) -> Option<String> {
    let index: Value = serde_json::from_slice(index).ok()?;
    let url = index["paths"][path]["serverRelativeURL"].as_str()?;
    url.starts_with(INDEX).then(|| url.to_owned())
}
