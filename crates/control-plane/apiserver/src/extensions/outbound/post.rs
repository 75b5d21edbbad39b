//! Posts a review to a webhook, and decodes the reply, as client-go does.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, USER_AGENT};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use kontiki_base::limits;
use kontiki_base::retry::Policy;
use kontiki_yaml::Limits;
use serde_json::Value;
use url::{Position, Url};

use super::{Body, Client, Error, ExchangeError, Peer, read_body};

/// A request is repeated up to ten times after a redirect or a `Retry-After`. For comparison,
/// client-go allows ten redirects and ten retries.
const REQUESTS: Policy = Policy::attempts(11);

impl Client {
    /// POSTs JSON and reads the body of a successful response, all within `timeout`.
    pub(crate) async fn post_json(
        &self,
        peer: &Peer,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, ExchangeError> {
        let exchange = async {
            let mut path = peer.destination.path_with_timeout(timeout);
            let mut attempts = REQUESTS.start();
            let response = loop {
                attempts.next().await;
                let response = self.exchange(peer, post(&path, &body)?).await?;
                if attempts.is_last() {
                    break response;
                }
                if let Some(location) = redirect_within_server(peer, &path, &response) {
                    path = location;
                } else if let Some(delay) = retry_after(&response) {
                    tokio::time::sleep(delay).await;
                } else {
                    break response;
                }
            };
            if !(StatusCode::OK..=StatusCode::PARTIAL_CONTENT).contains(&response.status()) {
                return Err(Error::Code(response.status().as_u16()).into());
            }
            Ok(read_body(response.into_body(), limits::WEBHOOK_REPLY_BYTES).await?)
        };
        tokio::time::timeout(timeout, exchange).await.map_err(|_| Error::Timeout)?
    }
}

fn post(path: &str, body: &Bytes) -> Result<Request<Body>, Error> {
    let body = Full::new(body.clone()).map_err(|never| match never {}).boxed_unsync();
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() =
        path.parse::<Uri>().map_err(|error| Error::Unreachable(error.to_string()))?;
    let headers = request.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    headers.insert(USER_AGENT, HeaderValue::from_static("kontiki-admission"));
    Ok(request)
}

/// Returns the new path if the response is a redirect that keeps the method and stays on the same
/// server. Web frameworks send such a redirect if a path lacks its final slash. Other redirects are
/// not followed, because they could lead to an address that the webhook's owner may not use.
fn redirect_within_server(
    peer: &Peer,
    path: &str,
    response: &Response<Incoming>,
) -> Option<String> {
    if !matches!(response.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT)
    {
        return None;
    }
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    let current = Url::parse(&format!("https://{}{path}", peer.destination.authority())).ok()?;
    let next = current.join(location).ok()?;
    if next.origin() != current.origin() {
        return None;
    }
    Some(next[Position::BeforePath..Position::AfterQuery].to_owned())
}

/// How long a server that is overloaded or not ready has asked us to wait.
fn retry_after(response: &Response<Incoming>) -> Option<Duration> {
    let status = response.status();
    if status != StatusCode::TOO_MANY_REQUESTS && !status.is_server_error() {
        return None;
    }
    let seconds: u32 = response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds.into()))
}

/// Decodes a webhook's reply, whatever its content type. If the reply does not start with `{`, it
/// is parsed as YAML, as upstream does. This also accepts JSON that starts with a byte order mark.
pub(crate) fn decode_reply(bytes: &[u8]) -> Result<Value, String> {
    let failed = |cause: String| format!("couldn't get version/kind; json parse error: {cause}");
    if bytes.trim_ascii_start().starts_with(b"{") {
        return serde_json::from_slice(bytes).map_err(|error| failed(error.to_string()));
    }
    match kontiki_yaml::first_document(bytes, Limits::REQUEST) {
        Ok(document) if document.value.is_object() => Ok(document.value),
        Ok(_) => Err(failed("the reply is not an object".to_owned())),
        Err(error) => Err(failed(error.to_string())),
    }
}
