//! The endpoints that describe the API: discovery, OpenAPI, OpenID and `/version`.
//!
//! This file serves discovery, with content negotiation and ETags. `kontiki_kinds::discovery`
//! builds the documents.

pub mod aggregated;
pub mod openapi;
pub mod openapi_v2;
pub mod openid;
pub mod version;

use std::sync::{Arc, PoisonError, RwLock};

use http::header::{CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH, VARY};
use http::{HeaderMap, StatusCode};
use kontiki_apimachinery::json::lenient::items;
use kontiki_apiserver::ApiServer;
use kontiki_base::status::Status;
use kontiki_kinds::{Kinds, discovery};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::encoding::accept::{self, Format};
use crate::encoding::respond::{self, Encoding, Response};
use crate::routing::path;

/// The `Content-Type` of aggregated discovery. Clients take a bare `application/json` for the
/// legacy format.
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The paths that `/` lists regardless of the API groups.
const PATHS: &[&str] = &[
    "/.well-known/openid-configuration",
    "/api",
    "/api/v1",
    "/apis",
    "/healthz",
    "/livez",
    "/metrics",
    "/openapi/v2",
    "/openapi/v3",
    "/openid/v1/jwks",
    "/readyz",
    "/version",
];

struct CachedDocument {
    bytes: bytes::Bytes,
    etag: String,
}

impl CachedDocument {
    fn new(document: &Value) -> Self {
        let bytes = document.to_string().into_bytes();
        let etag = format!("\"{}\"", hex::encode_upper(Sha256::digest(&bytes)));
        Self { bytes: bytes.into(), etag }
    }
}

/// Caches the aggregated discovery documents, which clients request first and revalidate by ETag.
pub struct Discovery {
    advertise: String,
    core: CachedDocument,
    /// The document for `/apis`, and the kinds that it was built from.
    groups: RwLock<Option<(Kinds, Arc<CachedDocument>)>>,
}

impl Discovery {
    pub fn new(advertise: &str) -> Self {
        Self {
            advertise: advertise.to_owned(),
            core: CachedDocument::new(&discovery::aggregated(&Kinds::built_in(), true)),
            groups: RwLock::default(),
        }
    }

    /// `/api`.
    pub fn core_versions(&self, headers: &HeaderMap) -> Result<Response, Status> {
        if wants_aggregated(headers) {
            return Ok(serve_with_etag(&self.core, headers));
        }
        serve_document(&discovery::api_versions(&self.advertise), headers)
    }

    /// `/apis`.
    pub fn groups(
        &self,
        api: &ApiServer,
        kinds: &Kinds,
        headers: &HeaderMap,
    ) -> Result<Response, Status> {
        if wants_aggregated(headers) {
            let local = || discovery::aggregated(kinds, false);
            return Ok(match aggregated::extend_discovery_list(api, local) {
                Some(document) => serve_with_etag(&CachedDocument::new(&document), headers),
                None => serve_with_etag(&self.aggregated(kinds), headers),
            });
        }
        let groups = aggregated::extend_group_list(api, discovery::api_group_list(kinds));
        serve_document(&groups, headers)
    }

    fn aggregated(&self, kinds: &Kinds) -> Arc<CachedDocument> {
        let cached = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        if let Some((cached_kinds, document)) = &*cached
            && cached_kinds.is_same(kinds)
        {
            return Arc::clone(document);
        }
        drop(cached);
        let document = Arc::new(CachedDocument::new(&discovery::aggregated(kinds, false)));
        let mut cached = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        *cached = Some((kinds.clone(), Arc::clone(&document)));
        document
    }
}

/// `/`: lists the available paths.
pub fn paths(api: &ApiServer, kinds: &Kinds, headers: &HeaderMap) -> Result<Response, Status> {
    let groups = aggregated::extend_group_list(api, discovery::api_group_list(kinds));
    let mut paths: Vec<String> = PATHS.iter().map(|path| (*path).to_owned()).collect();
    for group in items(&groups["groups"]) {
        let names = std::iter::once(&group["name"])
            .chain(items(&group["versions"]).iter().map(|version| &version["groupVersion"]))
            .filter_map(Value::as_str);
        paths.extend(names.map(|name| format!("/apis/{name}")));
    }
    paths.sort_unstable();
    serve_document(&json!({"paths": paths}), headers)
}

/// `/apis/GROUP`.
pub fn group(kinds: &Kinds, group: &str, headers: &HeaderMap) -> Result<Response, Status> {
    serve_document(&discovery::group(kinds, group).ok_or_else(path::resource_not_found)?, headers)
}

/// `/api/v1`, `/apis/GROUP/VERSION`.
pub fn resources(
    kinds: &Kinds,
    group: &str,
    version: &str,
    headers: &HeaderMap,
) -> Result<Response, Status> {
    let list =
        discovery::resource_list(kinds, group, version).ok_or_else(path::resource_not_found)?;
    serve_document(&list, headers)
}

fn wants_aggregated(headers: &HeaderMap) -> bool {
    accept::clauses(headers)
        .iter()
        .find_map(|clause| match (clause.kind, clause.group, clause.version) {
            ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2") => Some(true),
            ("", _, _) if clause.media_type == "application/json" => Some(false),
            _ => None,
        })
        .unwrap_or(false)
}

fn serve_with_etag(document: &CachedDocument, headers: &HeaderMap) -> Response {
    let is_unmodified = headers
        .get(IF_NONE_MATCH)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|tags| tags.split(',').any(|tag| tag.trim() == document.etag));
    let mut response = if is_unmodified {
        let mut response = respond::text(StatusCode::NOT_MODIFIED, "");
        response.headers_mut().remove(CONTENT_TYPE);
        response
    } else {
        let gzip = Encoding::new(headers, Format::Json, None).gzip;
        respond::buffered(StatusCode::OK, AGGREGATED, document.bytes.clone(), gzip)
    };
    if let Ok(etag) = HeaderValue::try_from(&document.etag) {
        response.headers_mut().insert(ETAG, etag);
    }
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    response
}

/// Responds with a document that is not cached.
pub fn serve_document(document: &Value, headers: &HeaderMap) -> Result<Response, Status> {
    let encoding = Encoding::new(headers, accept::negotiate_plain(headers)?, None);
    let mut response = respond::value(StatusCode::OK, document, encoding);
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}
