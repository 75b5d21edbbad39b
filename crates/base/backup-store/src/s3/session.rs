//! Signs and sends requests to an S3 server, and retries them after transient errors.

use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, RETRY_AFTER};
use http::{HeaderMap, Method, Response, StatusCode};
use hyper::body::Incoming;
use kontiki_base::clock::SystemClock;
use kontiki_outbound::{Trust, direct, read_body};
use md5::{Digest as _, Md5};
use rusty_s3::{Bucket, Credentials, S3Action};
use tokio::time::timeout;
use url::Url;

use super::S3;
use super::xml::ErrorDetails;
use crate::retry::{Retry, retry};

/// Timeout for one request, and for each chunk of a download.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);
/// Size limit of any response other than an object.
const RESPONSE_BYTES: usize = 8 << 20;

/// A request with its signature in the URL.
pub(super) struct SignedRequest {
    method: Method,
    url: Url,
    pub(super) headers: HeaderMap,
    body: Bytes,
}

impl SignedRequest {
    pub(super) fn new<'a, A: S3Action<'a>>(mut action: A, body: Bytes) -> Result<Self> {
        let method: Method = A::METHOD.to_str().parse()?;
        let mut headers = HeaderMap::new();
        if method == Method::PUT || method == Method::POST {
            headers.insert(CONTENT_LENGTH, body.len().into());
        }
        if method == Method::PUT {
            // The server verifies the checksum. Buckets with Object Lock require it.
            let checksum = STANDARD.encode(Md5::digest(&body));
            headers.insert("content-md5", checksum.parse()?);
            action.headers_mut().insert("content-md5", checksum);
        }
        Ok(Self { method, url: action.sign(SIGNATURE_LIFETIME), headers, body })
    }

    /// Signs `CreateMultipartUpload`. The action of `rusty-s3` sends `uploads=1`, but some servers
    /// require `uploads` without a value.
    pub(super) fn create_upload(
        bucket: &Bucket,
        credentials: &Credentials,
        key: &str,
    ) -> Result<Self> {
        let now = UNIX_EPOCH + Duration::from_millis(SystemClock::shared().unix_ms());
        let url = rusty_s3::signing::sign(
            &now.try_into()?,
            rusty_s3::Method::Post,
            bucket.object_url(key),
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            bucket.region(),
            SIGNATURE_LIFETIME.as_secs(),
            std::iter::once(("uploads", "")),
            std::iter::empty(),
        );
        Ok(Self {
            method: Method::POST,
            url,
            headers: HeaderMap::from_iter([(CONTENT_LENGTH, 0.into())]),
            body: Bytes::new(),
        })
    }
}

/// The settings for the requests of one operation.
pub(super) struct Session<'a> {
    pub(super) s3: &'a S3,
    pub(super) trust: Trust,
}

impl Session<'_> {
    /// Sends a request and reads its response.
    pub(super) async fn call(
        &self,
        sign: impl Fn(&Credentials) -> Result<SignedRequest>,
    ) -> Result<Response<Bytes>> {
        self.call_with_limit(RESPONSE_BYTES, sign).await
    }

    /// Like [`call`](Self::call), for a response of at most `limit` bytes.
    pub(super) async fn call_with_limit(
        &self,
        limit: usize,
        sign: impl Fn(&Credentials) -> Result<SignedRequest>,
    ) -> Result<Response<Bytes>> {
        self.retry(|| async {
            let (head, body) = self.send(&sign).await?.into_parts();
            Ok(Response::from_parts(head, read_body(body, limit).await?))
        })
        .await
    }

    /// Sends a request and returns its response's body as a stream.
    pub(super) async fn open(
        &self,
        sign: impl Fn(&Credentials) -> Result<SignedRequest>,
    ) -> Result<Response<Incoming>> {
        self.retry(|| self.send(&sign)).await
    }

    async fn retry<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        retry(|error| self.classify(error), || with_timeout(attempt())).await
    }

    fn classify(&self, error: &anyhow::Error) -> Retry {
        let is_outage = error.is::<tokio::time::error::Elapsed>()
            || matches!(error.downcast_ref(), Some(kontiki_outbound::Error::Unreachable(_)));
        match error.downcast_ref::<ResponseError>() {
            Some(response) if response.is_permanent() => Retry::Never,
            Some(response) => Retry::After(response.retry_after),
            None if is_outage && self.s3.has_responded.load(Ordering::Relaxed) => {
                Retry::After(Duration::ZERO)
            }
            None => Retry::Briefly,
        }
    }

    /// Signs and sends one attempt. Each attempt is signed again, because temporary credentials can
    /// expire during a long upload.
    async fn send(
        &self,
        sign: &impl Fn(&Credentials) -> Result<SignedRequest>,
    ) -> Result<Response<Incoming>> {
        let S3 { credentials, proxies, pool, has_responded, .. } = self.s3;
        let SignedRequest { method, url, headers, body } = sign(&credentials.get().await?)?;
        let response =
            direct::send_pooled(pool, method, &url, &self.trust, proxies, headers, body).await?;
        has_responded.store(true, Ordering::Relaxed);
        if response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        Err(ResponseError::new(&head, &read_body(body, RESPONSE_BYTES).await?).into())
    }
}

/// The delay that `Retry-After` asks for, in seconds or as a date.
pub(super) fn retry_after(headers: &HeaderMap, now_unix_ms: u64) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let now = UNIX_EPOCH + Duration::from_millis(now_unix_ms);
    let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until_date)
}

pub(super) async fn with_timeout<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let finished = timeout(REQUEST_TIMEOUT, request).await;
    finished.context("the S3 server does not respond")?
}

/// A response that reports a failure.
#[derive(Debug, thiserror::Error)]
#[error("the S3 server returned {status}{}{region_hint}", details.to_suffix())]
pub(crate) struct ResponseError {
    status: StatusCode,
    details: ErrorDetails,
    has_body: bool,
    retry_after: Duration,
    region_hint: String,
}

impl ResponseError {
    fn new(head: &http::response::Parts, body: &[u8]) -> Self {
        let region = if head.status.is_redirection() {
            head.headers.get("x-amz-bucket-region")
        } else {
            None
        };
        Self {
            status: head.status,
            details: ErrorDetails::parse(body),
            has_body: !body.is_empty(),
            retry_after: retry_after(&head.headers, SystemClock::shared().unix_ms())
                .unwrap_or(Duration::ZERO),
            region_hint: region
                .map_or_else(String::new, |it| format!(" (set the region to {it:?})")),
        }
    }

    /// Whether S3 reported a missing object or bucket. The 404 page of another web server at the
    /// endpoint does not count.
    pub(crate) fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && !(self.has_body && self.details.code.is_empty())
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }

    fn is_permanent(&self) -> bool {
        // Amazon sends `RequestTimeout` with the status 400.
        let is_transient = self.status.is_server_error()
            || matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
            || self.details.code == "RequestTimeout";
        !is_transient
            || matches!(self.status, StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE)
    }
}
