//! Tests of the S3 client against mock servers on loopback. No test reads the process's
//! environment.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::request::Parts as Request;
use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kontiki_base::clock::{Clock as _, ManualClock};
use kontiki_base::task::{TaskKind, spawn};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::credentials::CredentialSource;
use super::instance_role::{ENDPOINT_VARIABLE, InstanceRole};
use super::*;
use crate::{Backend, Store, is_not_found};

const ACCESS_KEY: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
const HOUR: Duration = Duration::from_secs(3600);

fn variables(pairs: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
    move |name| Some(pairs.iter().find(|(key, _)| *key == name)?.1.to_owned())
}

/// Starts a server and returns its URL.
async fn serve(handle: impl Fn(&Request) -> (u16, String) + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let handle = Arc::new(handle);
    spawn(TaskKind::Connection, async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handle = handle.clone();
            spawn(TaskKind::Connection, async move {
                let service = service_fn(|request: http::Request<hyper::body::Incoming>| async {
                    let (head, body) = request.into_parts();
                    body.collect().await.unwrap();
                    let (status, text) = handle(&head);
                    let response = http::Response::builder().status(status).header(ETAG, "\"1\"");
                    Ok::<_, Infallible>(response.body(text).unwrap())
                });
                let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    url
}

fn parameter(request: &Request, name: &str) -> Option<String> {
    let mut pairs = url::form_urlencoded::parse(request.uri.query()?.as_bytes());
    Some(pairs.find(|(key, _)| key == name)?.1.into_owned())
}

fn client(endpoint: &str, environment: &[(&str, &str)]) -> S3 {
    let config = S3Config { endpoint: Some(endpoint.to_owned()), ..S3Config::default() };
    S3::new("s3://bucket/a b", &config, variables(environment)).unwrap()
}

fn store(endpoint: &str) -> Store {
    Store(Backend::S3(client(endpoint, &ACCESS_KEY).into()))
}

/// Starts a mock of the EC2 metadata service. Its access keys are numbered, and valid for an hour.
async fn metadata_service(clock: Arc<ManualClock>, is_down: Arc<AtomicBool>) -> String {
    let n_keys = AtomicU32::new(0);
    serve(move |request| {
        let has_token =
            request.headers.get("x-aws-ec2-metadata-token").is_some_and(|it| it == "session");
        let has_lifetime = request.headers.contains_key("x-aws-ec2-metadata-token-ttl-seconds");
        match (request.method.as_str(), request.uri.path()) {
            _ if is_down.load(Ordering::Relaxed) => (503, String::new()),
            ("PUT", "/latest/api/token") if has_lifetime => (200, "session".into()),
            ("GET", "/latest/meta-data/iam/security-credentials/") if has_token => {
                (200, "backup\n".into())
            }
            ("GET", "/latest/meta-data/iam/security-credentials/backup") if has_token => {
                let number = n_keys.fetch_add(1, Ordering::Relaxed) + 1;
                let now = chrono::DateTime::from_timestamp_millis(clock.unix_ms().cast_signed());
                let document = serde_json::json!({
                    "Code": "Success",
                    "AccessKeyId": format!("key-{number}"),
                    "SecretAccessKey": "secret",
                    "Token": format!("token-{number}"),
                    "Expiration": (now.unwrap() + HOUR).to_rfc3339(),
                });
                (200, document.to_string())
            }
            _ => (401, String::new()),
        }
    })
    .await
}

#[tokio::test]
async fn instance_role_is_refreshed_before_it_expires_and_outlasts_an_outage() {
    let clock = ManualClock::new(0);
    let is_down = Arc::<AtomicBool>::default();
    let endpoint = metadata_service(clock.clone(), is_down.clone()).await;
    let role =
        InstanceRole::new(variables(&[(ENDPOINT_VARIABLE, &endpoint)]), clock.clone()).unwrap();
    let key_after = async |minutes: u64| {
        clock.advance(Duration::from_secs(minutes * 60));
        role.credentials().await.map(|it| it.key().to_owned())
    };
    assert_eq!(key_after(0).await.unwrap(), "key-1");
    assert_eq!(key_after(54).await.unwrap(), "key-1");
    assert_eq!(key_after(2).await.unwrap(), "key-2");
    is_down.store(true, Ordering::Relaxed);
    assert_eq!(key_after(58).await.unwrap(), "key-2");
    let error = format!("{:#}", key_after(3).await.unwrap_err());
    assert!(error.contains("instance role") && error.contains("503"), "{error}");
    is_down.store(false, Ordering::Relaxed);
    assert_eq!(key_after(0).await.unwrap(), "key-3");
}

#[tokio::test]
async fn long_upload_is_signed_with_the_current_credentials() {
    let clock = ManualClock::new(0);
    let metadata = metadata_service(clock.clone(), Arc::default()).await;
    let tokens = Arc::new(Mutex::new(Vec::new()));
    let seen = tokens.clone();
    let slow_clock = clock.clone();
    let endpoint = serve(move |request| {
        seen.lock().unwrap().extend(parameter(request, "X-Amz-Security-Token"));
        slow_clock.advance(HOUR);
        let body = if parameter(request, "uploads").is_some() {
            "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
        } else {
            "<CompleteMultipartUploadResult/>"
        };
        (200, body.into())
    })
    .await;
    let environment = [(ENDPOINT_VARIABLE, &*metadata)];
    let mut s3 = client(&endpoint, &environment);
    s3.credentials =
        CredentialSource::Role(InstanceRole::new(variables(&environment), clock).unwrap());
    let store = Store(Backend::S3(s3.into()));
    store.put_bytes("large", vec![0; PART_BYTES + 1].into()).await.unwrap();
    assert_eq!(*tokens.lock().unwrap(), ["token-1", "token-2", "token-3", "token-4"]);
}

#[test]
fn instance_role_is_only_used_on_request() {
    let uses_role = |instance_role, environment: &[(&str, &str)]| {
        let config = S3Config { instance_role, ..S3Config::default() };
        let source = CredentialSource::new(&config, variables(environment));
        source.map(|it| matches!(it, CredentialSource::Role(_))).map_err(|error| error.to_string())
    };
    let mock = (ENDPOINT_VARIABLE, "http://127.0.0.1:1");
    let with_key = [mock, ACCESS_KEY[0], ACCESS_KEY[1]];
    assert!(uses_role(false, &[]).unwrap_err().contains("instance-role"));
    assert_eq!(uses_role(false, &[mock]), Ok(true));
    assert_eq!(uses_role(false, &with_key), Ok(false));
    assert_eq!(uses_role(true, &with_key), Ok(true));
    let disabled = uses_role(true, &[mock, ("AWS_EC2_METADATA_DISABLED", "True")]);
    assert!(disabled.unwrap_err().contains("AWS_EC2_METADATA_DISABLED"));
}

#[tokio::test]
async fn bucket_is_reached_through_the_proxy() {
    let proxy = serve(|request| (200, request.uri.host().unwrap_or_default().to_owned())).await;
    let s3 = client("http://s3.invalid", &[ACCESS_KEY[0], ACCESS_KEY[1], ("http_proxy", &proxy)]);
    assert_eq!(s3.read("file", None).await.unwrap(), "s3.invalid");
}

#[tokio::test]
async fn listing_follows_tokens_and_markers_but_not_in_circles() {
    let page = |key: &str, rest: &str| {
        let object = format!("<Contents><Key>a b/{key}</Key><Size>3</Size></Contents>");
        (200, format!("<ListBucketResult>{object}{rest}</ListBucketResult>"))
    };
    let endpoint = serve(move |request| {
        let token = parameter(request, "continuation-token");
        let marker = parameter(request, "marker");
        match (token.as_deref(), marker.as_deref()) {
            (None, None) => page("data/1", "<NextContinuationToken>t</NextContinuationToken>"),
            (Some("t"), None) => page("data/2", "<IsTruncated>true</IsTruncated>"),
            (None, Some("a b/data/2")) => page("data/folder/", ""),
            _ => (400, String::new()),
        }
    })
    .await;
    let entries = ["data/1", "data/2"].map(|name| Entry { name: name.into(), size_bytes: 3 });
    assert_eq!(store(&endpoint).list("data/").await.unwrap(), entries);

    let stuck = serve(move |_| page("data/1", "<IsTruncated>true</IsTruncated>")).await;
    let error = store(&stuck).list("").await.unwrap_err().to_string();
    assert!(error.contains("same page"), "{error}");
}

#[tokio::test]
async fn ranges_and_missing_files_are_recognized() {
    let endpoint = serve(|request| match request.uri.path().rsplit('/').next() {
        Some("ranged") if request.headers[RANGE] == "bytes=2-4" => (206, "234".into()),
        Some("whole") => (200, "0123456789".into()),
        Some("missing") => (404, "<Error><Code>NoSuchKey</Code></Error>".into()),
        _ => (404, "<html>nginx</html>".into()),
    })
    .await;
    let store = store(&endpoint);
    for name in ["ranged", "whole"] {
        assert_eq!(store.read_range(name, 2..5).await.unwrap(), "234");
    }
    assert!(store.read_range("whole", 8..11).await.is_err());
    assert!(is_not_found(&store.read("missing").await.unwrap_err()));
    store.delete("missing").await.unwrap();
    assert!(store.delete("wrong-server").await.is_err());
}

/// Starts a server that sends `responses` in turn, and closes the connection after a response that
/// ends in `|`. Returns a store for that server, and a log with the connection number and the range
/// of each request.
async fn scripted(responses: &[&'static str]) -> (Store, Arc<Mutex<Vec<(u32, String)>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let store = store(&format!("http://{}", listener.local_addr().unwrap()));
    let responses = responses.to_vec();
    let log = Arc::new(Mutex::new(Vec::new()));
    let requests = log.clone();
    spawn(TaskKind::Connection, async move {
        for number in 1..100 {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            let responses = responses.clone();
            let log = log.clone();
            let mut range = String::new();
            spawn(TaskKind::Connection, async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    range.extend(line.strip_prefix("range: bytes="));
                    if line.is_empty() {
                        let response = responses[log.lock().unwrap().len()];
                        log.lock().unwrap().push((number, std::mem::take(&mut range)));
                        let text = format!("HTTP/1.1 {}", response.trim_end_matches('|'));
                        lines.get_mut().write_all(text.as_bytes()).await.unwrap();
                        if response.ends_with('|') {
                            break;
                        }
                    }
                }
            });
        }
    });
    (store, requests)
}

const WHOLE: &str = "200 OK\r\ncontent-length: 6\r\n\r\nabcdef";
const BROKEN: &str = "200 OK\r\ncontent-length: 6\r\n\r\nab|";
const THROTTLED: &str = "503 Slow Down\r\nretry-after: 0\r\ncontent-length: 0\r\n\r\n";

#[tokio::test]
async fn connections_are_reused() {
    let (store, requests) = scripted(&[WHOLE; 20]).await;
    for _ in 0..20 {
        assert_eq!(store.read("file").await.unwrap(), "abcdef");
    }
    // Allow a second connection, because a request can start just before the first connection has
    // become idle.
    assert!(requests.lock().unwrap().iter().all(|(connection, _)| *connection <= 2));
}

#[tokio::test]
async fn read_outlasts_throttling_and_broken_connections_but_not_a_refusal() {
    let forbidden = "403 Forbidden\r\ncontent-length: 0\r\n\r\n";
    let (store, _) = scripted(&[THROTTLED, "|", BROKEN, THROTTLED, WHOLE, forbidden, WHOLE]).await;
    assert_eq!(store.read("file").await.unwrap(), "abcdef");
    assert!(crate::is_forbidden(&store.read("file").await.unwrap_err()));
}

#[tokio::test]
async fn download_resumes_whether_or_not_the_server_supports_ranges() {
    let partial = "206 Partial Content\r\ncontent-length: 4\r\n\r\ncd|";
    let (store, requests) = scripted(&[BROKEN, THROTTLED, partial, WHOLE]).await;
    let chunks: Vec<Bytes> = store.get("file").await.unwrap().try_collect().await.unwrap();
    assert_eq!(chunks.concat(), b"abcdef");
    let ranges: Vec<_> = requests.lock().unwrap().iter().map(|it| it.1.clone()).collect();
    assert_eq!(ranges, ["", "2-", "2-", "4-"]);
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    for (text, seconds) in
        [("6", Some(6)), ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50)), ("-1", None)]
    {
        let headers: http::HeaderMap =
            [(http::header::RETRY_AFTER, text.parse().unwrap())].into_iter().collect();
        assert_eq!(session::retry_after(&headers, 10_000), seconds.map(Duration::from_secs));
    }
}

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
    let config = S3Config { region: Some("eu-west-1".into()), ..S3Config::default() };
    let url = |name| bucket(name, &config).unwrap().base_url().to_string();
    assert_eq!(url("b"), "https://b.s3.eu-west-1.amazonaws.com/");
    assert_eq!(url("a.b"), "https://s3.eu-west-1.amazonaws.com/a.b/");
}

#[test]
fn invalid_endpoint_is_reported_with_its_cause_and_without_its_password() {
    let endpoint = Some("https://user:canary@s3.invalid:port".to_owned());
    let error = bucket("b", &S3Config { endpoint, ..S3Config::default() }).unwrap_err();
    let text = format!("{error:#}");
    assert!(text.ends_with("invalid port number") && !text.contains("canary"), "{text}");
}
