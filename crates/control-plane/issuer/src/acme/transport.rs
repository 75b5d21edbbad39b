//! The HTTP transport of the ACME client. It uses the machine's HTTP proxies, and limits the time
//! of a request and the size of a response.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::response::Parts;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use kontiki_base::clock::SharedClock;
use kontiki_outbound::{Error, Proxies, Trust, direct, read_body};
use parking_lot::Mutex;
use url::Url;

use crate::ledger::RetryAfter;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a response. This is far more than a certificate chain or an order with 100
/// names needs, and still fits into a Secret.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub struct Transport {
    trust: Trust,
    proxies: Proxies,
    clock: SharedClock,
    /// The latest `Retry-After`. It is recorded here, because `instant_acme` drops the headers of
    /// error responses.
    retry_after: Arc<Mutex<Option<RetryAfter>>>,
}

impl Transport {
    pub fn new(trust: Trust, proxies: Proxies, clock: SharedClock) -> Self {
        Self { trust, proxies, clock, retry_after: Arc::default() }
    }

    /// The latest `Retry-After` that the server has sent with status 429 or 503.
    pub fn retry_after(&self) -> Option<RetryAfter> {
        *self.retry_after.lock()
    }

    /// Fetches a URL that needs no account.
    pub async fn get(&self, url: &str) -> Result<(Parts, Bytes), Error> {
        let request = Request::get(url).body(BodyWrapper::default());
        self.send(request.map_err(|error| Error::Unreachable(error.to_string()))?).await
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<(Parts, Bytes), Error> {
        let sent = tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(request)).await;
        sent.unwrap_or(Err(Error::Timeout))
    }

    async fn exchange(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<(Parts, Bytes), Error> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string()).ok().filter(|url| url.scheme() == "https");
        let url = url.ok_or_else(|| Error::Unreachable("expected an https:// URL".to_owned()))?;
        let Ok(body) = body.collect().await;
        let trust = &self.trust;
        let proxies = &self.proxies;
        let sending =
            direct::send(head.method, &url, trust, proxies, head.headers, body.to_bytes());
        let (parts, body) = sending.await?.into_parts();
        if let Some(retry) = retry_after(&parts, self.clock.unix_ms()) {
            *self.retry_after.lock() = Some(retry);
        }
        Ok((parts, read_body(body, MAX_RESPONSE_BYTES).await?))
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let transport = self.clone();
        Box::pin(async move {
            let sent = transport.send(request).await;
            let (parts, body) = sent.map_err(|it| instant_acme::Error::Other(it.into()))?;
            Ok(BytesResponse { parts, body: Box::new(body) })
        })
    }
}

fn retry_after(response: &Parts, now_ms: u64) -> Option<RetryAfter> {
    let is_overload = match response.status {
        StatusCode::SERVICE_UNAVAILABLE => true,
        StatusCode::TOO_MANY_REQUESTS => false,
        _ => return None,
    };
    Some(RetryAfter { until_ms: retry_time_ms(response, now_ms)?, is_overload })
}

/// The time that a response's `Retry-After` names.
pub fn retry_time_ms(response: &Parts, now_ms: u64) -> Option<u64> {
    let text = response.headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    Some(match text.parse::<u64>() {
        Ok(seconds) => now_ms.saturating_add(seconds.saturating_mul(1000)),
        Err(_) => {
            let date = httpdate::parse_http_date(text).ok()?;
            date.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_only_counts_for_errors() {
        let read = |status: u16, value: &str| {
            let response = http::Response::builder().status(status).header(RETRY_AFTER, value);
            let found = retry_after(&response.body(()).unwrap().into_parts().0, 5000);
            found.map(|it| (it.until_ms, it.is_overload))
        };
        assert_eq!(read(429, "60"), Some((65_000, false)));
        assert_eq!(read(503, "Thu, 01 Jan 1970 00:02:00 GMT"), Some((120_000, true)));
        assert_eq!(read(429, "18446744073709551615"), Some((u64::MAX, false)));
        assert_eq!((read(200, "3"), read(429, "soon")), (None, None));
    }
}
