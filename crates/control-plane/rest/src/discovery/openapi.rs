//! OpenAPI v3: an index of the group versions with a hash of each document. Documents are created
//! when they are first requested.
//!
//! Clients cache a document until its hash in the index changes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, HeaderValue, LOCATION};
use http::{HeaderMap, StatusCode};
use kontiki_apiserver::extensions::aggregation::OpenApiDocument;
use kontiki_base::status::Status;
use kontiki_kinds::Kinds;
use kontiki_kinds::discovery::{group_versions, kinds_of};
use kontiki_scheme::kind::Kind;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::encoding::accept;
use crate::encoding::respond::{self, Encoding, Response};
use crate::routing::query::Query;

struct Document {
    bytes: Bytes,
    hash: String,
    /// The kinds that the document was built from.
    kinds: Vec<Kind>,
}

type Documents = HashMap<(String, String), Arc<Document>>;

/// Caches the documents, along with the kinds that they were built from.
#[derive(Default)]
pub struct OpenApi(Mutex<(Kinds, Arc<Documents>)>);

impl OpenApi {
    /// Returns all documents. Only those whose kinds have changed are rebuilt.
    fn documents(&self, kinds: &Kinds) -> Arc<Documents> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.1.is_empty() || !cache.0.is_same(kinds) {
            let documents = group_versions(kinds).into_iter().map(|(group, version)| {
                let key = (group.to_owned(), version.to_owned());
                let document = build_document(kinds, group, version, cache.1.get(&key));
                (key, document)
            });
            let documents = Arc::new(documents.collect());
            *cache = (kinds.clone(), documents);
        }
        Arc::clone(&cache.1)
    }

    /// `/openapi/v3`, with the documents of aggregated servers.
    pub fn index(
        &self,
        kinds: &Kinds,
        aggregated: &[Arc<OpenApiDocument>],
        headers: &HeaderMap,
    ) -> Result<Response, Status> {
        let mut paths = Map::new();
        for ((group, version), document) in &*self.documents(kinds) {
            let path = path_of(group, version);
            let url = format!("/openapi/v3/{path}?hash={}", document.hash);
            paths.insert(path, json!({"serverRelativeURL": url}));
        }
        for spec in aggregated {
            let path = path_of(&spec.group, &spec.version);
            let url = format!("/openapi/v3/{path}?hash={}", spec.hash);
            paths.insert(path, json!({"serverRelativeURL": url}));
        }
        let encoding = Encoding::new(headers, accept::negotiate_plain(headers)?, None);
        Ok(respond::value(StatusCode::OK, &json!({"paths": Value::Object(paths)}), encoding))
    }

    /// `/openapi/v3/api/v1`, `/openapi/v3/apis/GROUP/VERSION`.
    pub fn document(
        &self,
        kinds: &Kinds,
        (group, version): (&str, &str),
        headers: &HeaderMap,
        query: &Query,
    ) -> Result<Response, Status> {
        let documents = self.documents(kinds);
        let Some(document) = documents.get(&(group.to_owned(), version.to_owned())) else {
            return Ok(respond::text(StatusCode::NOT_FOUND, "404 page not found\n"));
        };
        let path = path_of(group, version);
        Ok(serve_document(&document.bytes, &document.hash, &path, headers, query))
    }
}

/// Serves the document of an aggregated API server.
pub fn serve_aggregated(spec: &OpenApiDocument, headers: &HeaderMap, query: &Query) -> Response {
    let path = path_of(&spec.group, &spec.version);
    serve_document(&spec.json, &spec.hash, &path, headers, query)
}

/// Serves a document. A URL with the current hash is immutable, and one with an outdated hash is
/// redirected.
fn serve_document(
    bytes: &Bytes,
    hash: &str,
    path: &str,
    headers: &HeaderMap,
    query: &Query,
) -> Response {
    let requested_hash = query.get("hash");
    if requested_hash.is_some_and(|requested| requested != hash) {
        let url = format!("/openapi/v3/{path}?hash={hash}");
        let mut response = respond::text(StatusCode::MOVED_PERMANENTLY, "");
        if let Ok(url) = HeaderValue::try_from(url) {
            response.headers_mut().insert(LOCATION, url);
        }
        return response;
    }
    let etag = format!("\"{hash}\"");
    let mut response = respond::with_etag(headers, &etag, "application/json", bytes);
    if requested_hash.is_some() {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    }
    response
}

/// Builds the document of a group version, or reuses `previous` if its kinds have not changed.
fn build_document(
    kinds: &Kinds,
    group: &str,
    version: &str,
    previous: Option<&Arc<Document>>,
) -> Arc<Document> {
    let current_kinds = || kinds_of(kinds, group, version);
    if let Some(previous) = previous
        && previous.kinds.len() == current_kinds().count()
        && previous.kinds.iter().zip(current_kinds()).all(|(a, b)| a.ptr_eq(b))
    {
        return Arc::clone(previous);
    }
    let bytes = kontiki_kinds::openapi::openapi_v3(kinds, group, version).to_string();
    let hash = hex::encode_upper(Sha256::digest(&bytes));
    let kinds = current_kinds().cloned().collect();
    Arc::new(Document { bytes: bytes.into(), hash, kinds })
}

fn path_of(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}
