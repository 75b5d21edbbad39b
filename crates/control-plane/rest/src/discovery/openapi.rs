//! OpenAPI v3: an index of the group versions with a hash of each document. Documents are created
//! when they are first requested.
//!
//! Clients cache a document until its hash in the index changes.

pub(super) mod document;
pub(super) mod sources;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::header::{CACHE_CONTROL, HeaderValue, LOCATION};
use http::{HeaderMap, StatusCode};
use kontiki_apiserver::extensions::aggregation::OpenApiDocument;
use kontiki_base::status::Status;
use kontiki_kinds::{Kinds, openapi};
use kontiki_scheme::kind::Kind;
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;

use self::document::{Budget, Chunks, Document, with_cache, with_etag};
use self::sources::{Source, json_object, members};
use crate::encoding::accept::{self, Format};
use crate::encoding::respond::{self, Encoding, Response};
use crate::routing::query::Query;

const JSON: &str = "application/json";

#[derive(Default)]
pub struct OpenApi(Arc<Mutex<Cache>>);

#[derive(Default)]
struct Cache {
    kinds: Kinds,
    /// The documents, by their path below `/openapi/v3/`.
    entries: BTreeMap<String, Entry>,
    budget: Budget,
}

/// The kinds of a group version, and their document once it has been requested.
#[derive(Default)]
struct Entry {
    kinds: Vec<Kind>,
    document: Option<Arc<Document>>,
}

impl Cache {
    /// Drops the documents whose kinds have changed.
    fn update(&mut self, kinds: Kinds) {
        if !self.entries.is_empty() && self.kinds.is_same(&kinds) {
            return;
        }
        let previous = std::mem::take(&mut self.entries);
        for kind in kinds.iter() {
            let entry = self.entries.entry(path_of(kind.group(), kind.version())).or_default();
            entry.kinds.push(kind.clone());
        }
        for (path, old) in previous {
            if let Some(new) = self.entries.get_mut(&path)
                && old.kinds.len() == new.kinds.len()
                && old.kinds.iter().zip(&new.kinds).all(|(a, b)| a.ptr_eq(b))
            {
                new.document = old.document;
            }
        }
        self.kinds = kinds;
    }
}

impl Entry {
    fn document(&mut self, budget: &Budget) -> &Arc<Document> {
        self.document.get_or_insert_with(|| {
            let sources = Source::from_kinds(&self.kinds).collect();
            Arc::new(Document::new(budget, move || generate(&sources)))
        })
    }
}

fn generate(sources: &Arc<[Source]>) -> Chunks {
    let start = format!(r#"{{"openapi":"3.0.0","info":{},"paths":"#, openapi::info());
    let end = format!(r#","securitySchemes":{}}}}}"#, openapi::security_schemes());
    let paths = json_object(&start, members(sources, Source::paths), ",");
    let schemas = members(sources, Source::schemas);
    Box::new(paths.chain(json_object(r#""components":{"schemas":"#, schemas, &end)))
}

impl OpenApi {
    /// `/openapi/v3`, with the documents of aggregated servers.
    pub async fn index(
        &self,
        kinds: Kinds,
        aggregated: &[Arc<OpenApiDocument>],
        headers: &HeaderMap,
    ) -> Result<Response, Status> {
        let local: Vec<(String, String)> = with_cache(&self.0, |cache| {
            cache.update(kinds);
            let entries = cache.entries.iter_mut();
            entries
                .map(|(path, it)| (path.clone(), it.document(&cache.budget).hash.clone()))
                .collect()
        })
        .await?;
        let aggregated =
            aggregated.iter().map(|it| (path_of(&it.group, &it.version), it.hash.clone()));
        let mut paths = Map::new();
        for (path, hash) in local.into_iter().chain(aggregated) {
            let url = format!("/openapi/v3/{path}?hash={hash}");
            paths.insert(path, json!({"serverRelativeURL": url}));
        }
        let encoding = Encoding::new(headers, accept::negotiate_plain(headers)?, None);
        Ok(respond::value(StatusCode::OK, &json!({"paths": Value::Object(paths)}), encoding))
    }

    /// `/openapi/v3/api/v1`, `/openapi/v3/apis/GROUP/VERSION`.
    pub async fn document(
        &self,
        kinds: Kinds,
        (group, version): (&str, &str),
        headers: &HeaderMap,
        query: &Query,
    ) -> Result<Response, Status> {
        let path = path_of(group, version);
        let key = path.clone();
        let found = with_cache(&self.0, move |cache| {
            cache.update(kinds);
            Some(Arc::clone(cache.entries.get_mut(&key)?.document(&cache.budget)))
        });
        let Some(document) = found.await? else {
            return Ok(respond::text(StatusCode::NOT_FOUND, "404 page not found\n"));
        };
        Ok(serve_document(&document.hash, &path, query, || document.respond(headers, JSON)))
    }
}

/// Serves the document of an aggregated API server.
pub fn serve_aggregated(spec: &OpenApiDocument, headers: &HeaderMap, query: &Query) -> Response {
    let path = path_of(&spec.group, &spec.version);
    let gzip = Encoding::new(headers, Format::Json, None).gzip;
    let whole = || respond::buffered(StatusCode::OK, JSON, spec.json.clone(), gzip);
    serve_document(&spec.hash, &path, query, || with_etag(headers, &spec.hash, whole))
}

/// Serves a document. A URL with the current hash is immutable, and one with an outdated hash is
/// redirected.
fn serve_document(
    hash: &str,
    path: &str,
    query: &Query,
    respond: impl FnOnce() -> Response,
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
    let mut response = respond();
    if requested_hash.is_some() {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    }
    response
}

fn path_of(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}
