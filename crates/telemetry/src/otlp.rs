//! Sends spans to a collector by the OpenTelemetry protocol (OTLP), over HTTP as JSON.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::trace::{self, Span};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Spans in one request.
const BATCH: usize = 512;
/// Spans are collected for this long before they are sent together.
const GATHER: Duration = Duration::from_secs(1);
const ANSWER: Duration = Duration::from_secs(5);
/// Standard name of the collector's address.
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// Sends the spans of this process to the collector that the environment names, if it names one.
pub fn start(service: &'static str, host: &str) -> Result<()> {
    let Ok(endpoint) = std::env::var(ENDPOINT) else {
        return Ok(());
    };
    let Some(address) = endpoint.strip_prefix("http://") else {
        bail!(
            "{ENDPOINT} is {endpoint:?}; only http:// is spoken, to a collector on this machine or network"
        );
    };
    let address = address.trim_end_matches('/').to_owned();
    let host = host.to_owned();
    let Some(mut spans) = trace::collect() else {
        return Ok(());
    };
    spawn(TaskKind::Housekeeping, async move {
        let mut batch = Vec::new();
        while spans.recv_many(&mut batch, BATCH).await > 0 {
            tokio::time::sleep(GATHER).await;
            while batch.len() < BATCH
                && let Ok(span) = spans.try_recv()
            {
                batch.push(span);
            }
            let body = body(service, &host, &batch).to_string();
            batch.clear();
            match timeout(ANSWER, send(&address, body.into())).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(address, "spans are lost: {error:#}"),
                Err(_) => tracing::warn!(
                    address,
                    "spans are lost, because the collector does not respond"
                ),
            }
        }
    });
    Ok(())
}

fn body(service: &str, host: &str, spans: &[Span]) -> Value {
    let text = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let span = |span: &Span| {
        let lasted = u64::try_from(span.lasted.as_nanos()).unwrap_or(u64::MAX);
        json!({
            "traceId": format!("{:032x}", span.context.trace_id),
            "spanId": format!("{:016x}", span.context.span_id),
            "parentSpanId": span.parent.map_or_else(String::new, |id| format!("{id:016x}")),
            "name": span.name,
            "kind": 1,
            "startTimeUnixNano": span.begun_unix_ns.to_string(),
            "endTimeUnixNano": span.begun_unix_ns.saturating_add(lasted).to_string(),
            "attributes": [text("kontiki.about", &span.about)],
        })
    };
    let resource = json!({"attributes": [
        text("service.name", service),
        text("service.version", env!("CARGO_PKG_VERSION")),
        text("host.name", host),
        {"key": "process.pid", "value": {"intValue": std::process::id().to_string()}},
    ]});
    let scope =
        json!({"scope": {"name": "kontiki"}, "spans": spans.iter().map(span).collect::<Vec<_>>()});
    json!({"resourceSpans": [{"resource": resource, "scopeSpans": [scope]}]})
}

async fn send(address: &str, body: Bytes) -> Result<()> {
    let stream = TcpStream::connect(address)
        .await
        .context("cannot connect")?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    spawn(TaskKind::Connection, async move {
        // The sender sees the error of a broken connection.
        let _ = connection.await;
    });
    let request = http::Request::post("/v1/traces")
        .header("host", address)
        .header("content-type", "application/json")
        .body(Full::new(body))?;
    let code = sender.send_request(request).await?.status();
    if !code.is_success() {
        bail!("the collector answers {code}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_base::trace::Context;

    use super::*;

    #[test]
    fn a_span_has_the_fields_of_the_protocol() {
        let context = Context {
            trace_id: 0xabc,
            span_id: 0xd,
        };
        let span = Span {
            context,
            parent: Some(0xe),
            name: "propose",
            about: "1 operations".into(),
            begun_unix_ns: 5,
            lasted: Duration::from_nanos(7),
        };
        let body = body("kontiki-server", "a", &[span]);
        let sent = &body["resourceSpans"][0]["scopeSpans"][0]["spans"][0];
        assert_eq!(sent["traceId"], "00000000000000000000000000000abc");
        assert_eq!(
            (&sent["spanId"], &sent["parentSpanId"]),
            (&json!("000000000000000d"), &json!("000000000000000e"))
        );
        assert_eq!(
            (&sent["startTimeUnixNano"], &sent["endTimeUnixNano"]),
            (&json!("5"), &json!("12"))
        );
    }
}
