//! Files in an S3 bucket. `rusty-s3` signs the requests and parses the responses.
//!
//! A signed URL is a credential, so it never appears in an error.

mod config;
mod credentials;

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _};
use http::header::{CONTENT_LENGTH, ETAG, RANGE};
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use kontiki_base::clock::SystemClock;
use kontiki_io::files;
use kontiki_outbound::{Trust, direct, read_body};
use md5::{Digest as _, Md5};
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use tokio::time::{sleep, timeout};
use url::Url;

pub use self::config::S3Config;
use crate::{Content, Depth, Entry, Listing, MAX_LISTED_FILES, MAX_READ_BYTES};

const SCHEME: &str = "s3://";

/// Size of an upload's parts, one of which is in memory at a time. With S3's limit of parts, a backup may have 156 GiB.
const PART_BYTES: usize = 16 << 20;
const MAX_PARTS: u16 = 10_000;
/// Timeout for one request, and for each chunk of a download.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);
/// Attempts per request. The delay between them starts at `INITIAL_BACKOFF` and doubles.
const MAX_ATTEMPTS: u32 = 3;
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// Size limit of any response other than an object.
const RESPONSE_BYTES: usize = 8 << 20;
/// Page limit of a listing. A page has up to 1,000 objects.
const MAX_PAGES: usize = MAX_LISTED_FILES / 1000;

/// The location as a URL, if it is in S3.
pub fn url(location: &Path) -> Option<&str> {
    location.to_str().filter(|text| text.starts_with(SCHEME))
}

/// A prefix in a bucket.
pub(crate) struct S3 {
    bucket: Bucket,
    /// Empty, or ending in a slash.
    prefix: String,
    config: S3Config,
}

impl S3 {
    pub(crate) fn new(url: &str, config: &S3Config) -> Result<Self> {
        let path = url.strip_prefix(SCHEME).unwrap_or(url);
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        ensure!(
            !name.is_empty() && name.chars().all(is_name_char),
            "invalid bucket name: expected s3://BUCKET/PREFIX"
        );
        ensure!(
            path.split('/').all(|part| part != "." && part != ".."),
            "the prefix must not contain `.` or `..`"
        );
        let prefix = match prefix.trim_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        let s3 = Self {
            bucket: bucket(name, config)?,
            prefix,
            config: config.clone(),
        };
        s3.session()?;
        Ok(s3)
    }

    pub(crate) fn location(&self, file: &str) -> String {
        format!("{SCHEME}{}/{}", self.bucket.name(), self.key(file))
    }

    /// Uploads an object, in parts if it is large, and returns its size.
    pub(crate) async fn put(&self, file: &str, content: Content) -> Result<u64> {
        let (session, key) = (self.session()?, self.key(file));
        let (bucket, credentials) = (&self.bucket, Some(&session.credentials));
        let mut parts = Parts::new(content);
        let first = parts.next().await?;
        if first.len() < PART_BYTES {
            session
                .call(bucket.put_object(credentials, &key), first)
                .await?;
            return Ok(parts.size_bytes);
        }
        let create = SignedRequest::create_upload(bucket, &session.credentials, &key)?;
        let created = session.retry(create).await?;
        let created = CreateMultipartUpload::parse_response(str::from_utf8(created.body())?)?;
        let id = created.upload_id();
        let uploaded = self.upload(&session, &key, id, first, &mut parts).await;
        if uploaded.is_err() {
            // The bucket would keep the parts, and charge for them.
            let abort = bucket.abort_multipart_upload(credentials, &key, id);
            let _ = session.call(abort, Bytes::new()).await;
        }
        uploaded.map(|()| parts.size_bytes)
    }

    async fn upload(
        &self,
        session: &Session,
        key: &str,
        id: &str,
        mut part: Bytes,
        rest: &mut Parts,
    ) -> Result<()> {
        let (bucket, credentials) = (&self.bucket, Some(&session.credentials));
        let mut etags = Vec::new();
        for number in 1..=MAX_PARTS {
            let upload = bucket.upload_part(credentials, key, number, id);
            let response = session.call(upload, part).await?;
            let etag = response.headers().get(ETAG);
            let etag = etag.context("the server sent no ETag")?;
            etags.push(etag.to_str()?.to_owned());
            part = rest.next().await?;
            if part.is_empty() {
                let etags = etags.iter().map(String::as_str).collect::<Vec<_>>();
                let complete =
                    bucket.complete_multipart_upload(credentials, key, id, etags.into_iter());
                let body = complete.clone().body();
                let response = session.call(complete, body.into()).await?;
                // This request can fail after its status 200 has been sent.
                if !String::from_utf8_lossy(response.body())
                    .contains("CompleteMultipartUploadResult")
                {
                    return Err(response_error(&response));
                }
                return Ok(());
            }
        }
        bail!("the backup has more than {MAX_PARTS} parts of {PART_BYTES} bytes")
    }

    /// Downloads an object.
    pub(crate) async fn get(&self, file: &str) -> Result<Content> {
        let (session, key) = (self.session()?, self.key(file));
        let get = self.bucket.get_object(Some(&session.credentials), &key);
        let request = SignedRequest::new(get, Bytes::new())?;
        let response = with_timeout(session.send(&request)).await?;
        if !response.status().is_success() {
            return Err(response_error(
                &with_timeout(read_all(response, RESPONSE_BYTES)).await?,
            ));
        }
        let body = response.into_body().into_data_stream();
        let chunks = futures::stream::try_unfold(body, |mut body| async move {
            let chunk = with_timeout(async { Ok(body.try_next().await?) }).await?;
            Ok(chunk.map(|chunk| (chunk, body)))
        });
        Ok(chunks.fuse().boxed())
    }

    /// Downloads an object, or a range of it, into memory.
    pub(crate) async fn read(&self, file: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let (session, key) = (self.session()?, self.key(file));
        let get = self.bucket.get_object(Some(&session.credentials), &key);
        let mut request = SignedRequest::new(get, Bytes::new())?;
        request.response_bytes = usize::try_from(MAX_READ_BYTES)?;
        let Some(range) = range else {
            return Ok(session.retry(request).await?.into_body());
        };
        let header = format!("bytes={}-{}", range.start, range.end - 1);
        request.headers.insert(RANGE, header.parse()?);
        let response = session.retry(request).await?;
        let is_partial = response.status() == StatusCode::PARTIAL_CONTENT;
        let bytes = response.into_body();
        if is_partial {
            return Ok(bytes);
        }
        // HTTP allows a server to ignore the range and send everything.
        let clamp = |offset| usize::try_from(offset).map_or(bytes.len(), |it| it.min(bytes.len()));
        Ok(bytes.slice(clamp(range.start)..clamp(range.end)))
    }

    pub(crate) async fn list(&self, prefix: &str, depth: Depth) -> Result<Listing> {
        let session = self.session()?;
        let (mut listing, mut token) = (Listing::default(), None::<String>);
        let name = |key: &str| Some(key.strip_prefix(&self.prefix)?.to_owned());
        for _ in 0..MAX_PAGES {
            let mut list = self.bucket.list_objects_v2(Some(&session.credentials));
            list.with_prefix(self.key(prefix));
            if depth == Depth::Shallow {
                list.with_delimiter("/");
            }
            if let Some(token) = token.take() {
                list.with_continuation_token(token);
            }
            let response = session.call(list, Bytes::new()).await?;
            let page = ListObjectsV2::parse_response(str::from_utf8(response.body())?)?;
            // Web consoles create an empty object for each folder.
            for object in page.contents.iter().filter(|it| !it.key.ends_with('/')) {
                let size_bytes = object.size.context("the server lists no sizes")?;
                let entry = name(&object.key).map(|name| Entry { name, size_bytes });
                listing.files.extend(entry);
            }
            for folder in page.common_prefixes {
                listing
                    .folders
                    .extend(name(folder.prefix.trim_end_matches('/')));
            }
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(listing);
            }
        }
        bail!("the listing has more than {MAX_PAGES} pages")
    }

    pub(crate) async fn delete(&self, file: &str) -> Result<()> {
        let (session, key) = (self.session()?, self.key(file));
        let delete = self.bucket.delete_object(Some(&session.credentials), &key);
        session.call(delete, Bytes::new()).await.map(drop)
    }

    fn key(&self, file: &str) -> String {
        format!("{}{file}", self.prefix)
    }

    /// Reads the files for every operation, so that they can be replaced without a restart.
    fn session(&self) -> Result<Session> {
        let trust = match &self.config.ca_file {
            Some(file) => Trust::from_pem(&files::read(file)?)
                .with_context(|| format!("cannot use {}", file.display()))?,
            None => Trust::System,
        };
        let credentials = credentials::load(self.config.credentials_file.as_deref())?;
        Ok(Session { credentials, trust })
    }
}

fn bucket(name: &str, config: &S3Config) -> Result<Bucket> {
    let region = config.region.as_deref().unwrap_or("us-east-1");
    let is_region_char = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    ensure!(
        region.chars().all(is_region_char),
        "invalid region {region:?}"
    );
    let (endpoint, is_virtual_host) = match &config.endpoint {
        Some(endpoint) => (endpoint.clone(), config.virtual_host),
        // Amazon's certificate does not cover bucket names with dots.
        None => (
            format!("https://s3.{region}.amazonaws.com"),
            !name.contains('.'),
        ),
    };
    let style = if is_virtual_host {
        UrlStyle::VirtualHost
    } else {
        UrlStyle::Path
    };
    let endpoint = Url::parse(&endpoint).ok();
    let is_plain = |url: &Url| url.username().is_empty() && url.query().is_none();
    endpoint
        .filter(is_plain)
        .and_then(|url| Bucket::new(url, style, name.to_owned(), region.to_owned()).ok())
        .context("invalid endpoint: expected a URL such as https://s3.example.com:9000")
}

/// Cuts content into parts of equal size, which some servers require.
struct Parts {
    content: futures::stream::Fuse<Content>,
    /// What was read beyond the end of the last part.
    pending: Bytes,
    size_bytes: u64,
}

impl Parts {
    fn new(content: Content) -> Self {
        Self {
            content: content.fuse(),
            pending: Bytes::new(),
            size_bytes: 0,
        }
    }

    /// The next part; an empty one after the end.
    async fn next(&mut self) -> Result<Bytes> {
        let mut part = BytesMut::with_capacity(PART_BYTES);
        while part.len() < PART_BYTES {
            if self.pending.is_empty() {
                let Some(chunk) = self.content.try_next().await? else {
                    break;
                };
                self.pending = chunk;
            }
            let n_bytes = self.pending.len().min(PART_BYTES - part.len());
            part.extend_from_slice(&self.pending.split_to(n_bytes));
        }
        self.size_bytes += part.len() as u64;
        Ok(part.freeze())
    }
}

/// A request with its signature in the URL.
struct SignedRequest {
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Bytes,
    /// The size limit of a successful response.
    response_bytes: usize,
}

impl SignedRequest {
    fn new<'a, A: S3Action<'a>>(mut action: A, body: Bytes) -> Result<Self> {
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
        Ok(Self {
            method,
            url: action.sign(SIGNATURE_LIFETIME),
            headers,
            body,
            response_bytes: RESPONSE_BYTES,
        })
    }

    /// `rusty-s3`'s own action for this sends `uploads=1`, but the parameter has no value, and some servers insist on that.
    fn create_upload(bucket: &Bucket, credentials: &Credentials, key: &str) -> Result<Self> {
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
            response_bytes: RESPONSE_BYTES,
        })
    }
}

struct Session {
    credentials: Credentials,
    trust: Trust,
}

impl Session {
    async fn call<'a>(&self, action: impl S3Action<'a>, body: Bytes) -> Result<Response<Bytes>> {
        self.retry(SignedRequest::new(action, body)?).await
    }

    /// Sends a request until it succeeds, is refused, or has failed too often.
    async fn retry(&self, request: SignedRequest) -> Result<Response<Bytes>> {
        let is_transient = |status: StatusCode| {
            status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
        };
        let mut n_attempts = 0;
        loop {
            let error = match with_timeout(async {
                read_all(self.send(&request).await?, request.response_bytes).await
            })
            .await
            {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) if is_transient(response.status()) => response_error(&response),
                Ok(response) => return Err(response_error(&response)),
                Err(error) => error,
            };
            n_attempts += 1;
            if n_attempts == MAX_ATTEMPTS {
                return Err(error);
            }
            sleep(INITIAL_BACKOFF * (1 << (n_attempts - 1))).await;
        }
    }

    async fn send(&self, request: &SignedRequest) -> Result<Response<Incoming>> {
        let (method, headers) = (request.method.clone(), request.headers.clone());
        let body = request.body.clone();
        Ok(direct::send(method, &request.url, &self.trust, headers, body).await?)
    }
}

async fn read_all(response: Response<Incoming>, limit: usize) -> Result<Response<Bytes>> {
    let (head, body) = response.into_parts();
    let limit = if head.status.is_success() {
        limit
    } else {
        RESPONSE_BYTES
    };
    Ok(Response::from_parts(head, read_body(body, limit).await?))
}

async fn with_timeout<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let finished = timeout(REQUEST_TIMEOUT, request).await;
    finished.context("the S3 server does not respond")?
}

/// A response that reports a failure.
#[derive(Debug, thiserror::Error)]
#[error("the S3 server returned {status}{details}")]
pub(crate) struct ResponseError {
    status: StatusCode,
    details: String,
}

impl ResponseError {
    pub(crate) fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }
}

/// The code and message of an error response. Its other elements may repeat the signed request.
fn response_error(response: &Response<Bytes>) -> anyhow::Error {
    let text = String::from_utf8_lossy(response.body());
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(format!(": {}", rest.split_once('<')?.0))
    };
    let details: String = ["Code", "Message"]
        .into_iter()
        .filter_map(element)
        .collect();
    let status = response.status();
    ResponseError { status, details }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn parts_have_equal_sizes_for_any_chunking() {
        let chunks = [PART_BYTES - 1, 0, PART_BYTES + 6].map(|size| Ok(vec![1; size].into()));
        let mut parts = Parts::new(futures::stream::iter(chunks).boxed());
        for size in [PART_BYTES, PART_BYTES, 5, 0] {
            assert_eq!(parts.next().await.unwrap().len(), size);
        }
    }

    #[test]
    fn amazon_is_the_default_endpoint() {
        let config = S3Config {
            region: Some("eu-west-1".into()),
            ..S3Config::default()
        };
        let url = |name| bucket(name, &config).unwrap().base_url().to_string();
        assert_eq!(url("b"), "https://b.s3.eu-west-1.amazonaws.com/");
        assert_eq!(url("a.b"), "https://s3.eu-west-1.amazonaws.com/a.b/");
    }
}
