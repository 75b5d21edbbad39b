//! Serves the embedded files of the dashboard, and the pages of the manual. They contain nothing
//! about the cluster, so they need no login.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Redirect, Response};
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, HeaderValue, IF_NONE_MATCH};
use http::{Method, StatusCode};
use kontiki_base::status::{Reason, Status};
use kontiki_rest::pages;
use sha2::{Digest as _, Sha256};

use crate::{ROOT, manual, respond};

/// The path, content type and content of each file.
const FILES: &[(&str, &str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// The Content Security Policy: no inline code, nothing from other origins, and no way to turn text
/// into markup or script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

struct Asset {
    content_type: &'static str,
    content: Bytes,
    etag: String,
}

impl Asset {
    fn new(content_type: &'static str, content: Bytes) -> Self {
        let etag = format!("\"{}\"", hex::encode(&Sha256::digest(&content)[..16]));
        Self { content_type, content, etag }
    }
}

static ASSETS: LazyLock<HashMap<&str, Asset>> = LazyLock::new(|| {
    let assets = FILES.iter().map(|&(path, content_type, content)| {
        (path, Asset::new(content_type, Bytes::from_static(content)))
    });
    assets.collect()
});

/// The pages of the manual by topic, each rendered when it is first requested. The empty topic is
/// the table of contents.
static MANUAL: LazyLock<HashMap<&str, OnceLock<Asset>>> = LazyLock::new(|| {
    let topics = kontiki_manual::pages().iter().map(|page| page.topic).chain([""]);
    topics.map(|topic| (topic, OnceLock::new())).collect()
});

/// `path` is relative to [`ROOT`].
fn find(path: &str) -> Option<&'static Asset> {
    let Some(topic) = path.strip_prefix(manual::PREFIX) else {
        return ASSETS.get(path);
    };
    Some(MANUAL.get(topic)?.get_or_init(|| {
        let html = kontiki_manual::page(topic).map_or_else(manual::render_contents, manual::render);
        Asset::new("text/html; charset=utf-8", html.into())
    }))
}

pub fn serve(request: &Request) -> Response {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let message = "the files of the dashboard can only be read";
        return respond::error(&Status::new(Reason::MethodNotAllowed, message));
    }
    let path = match request.uri().path().strip_prefix(ROOT) {
        None => return Redirect::temporary(ROOT).into_response(),
        Some("") => "index.html",
        Some(path) => path,
    };
    let Some(asset) = find(path) else {
        return respond::error(&Status::new(Reason::NotFound, "the dashboard has no such file"));
    };
    // The header is a list, and a proxy that compresses may have marked the tag as weak.
    let cached = request.headers().get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    let (code, body) = if cached.is_some_and(|tags| tags.contains(&asset.etag)) {
        (StatusCode::NOT_MODIFIED, Body::empty())
    } else {
        (StatusCode::OK, Body::from(asset.content.clone()))
    };
    let mut response = respond::harden(pages::with_body(code, asset.content_type, body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    // After an upgrade, a reload must not mix old modules with new ones.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(ETAG, asset.etag.parse().expect("the tag is ASCII"));
    response
}
