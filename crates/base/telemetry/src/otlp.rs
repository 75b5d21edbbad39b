//! Exports the spans of `kontiki_base::trace` to an OpenTelemetry collector, by OTLP over HTTP.
//!
//! The standard `OTEL_*` environment variables apply. Unlike in OpenTelemetry's SDKs, nothing is
//! exported unless an endpoint is set, and the default encoding is JSON.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_base::trace;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{TraceContextExt as _, TracerProvider as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{Protocol, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SdkTracerProvider, SpanData, SpanExporter,
};
use tokio::sync::mpsc;
use tracing::{Level, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;

use crate::http_client::CollectorClient;

/// Spans waiting for export. Further ones are dropped, so a slow collector never delays requests.
const DEFAULT_QUEUE_SPANS: usize = 4096;
const DEFAULT_BATCH_DELAY: Duration = Duration::from_secs(1);
const DEFAULT_EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads an environment variable. As OpenTelemetry specifies, an empty one counts as unset.
fn env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads an option of the exporter. The variable for traces takes precedence over the one for all
/// signals.
fn exporter_option(name: &str) -> Option<String> {
    env(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
        .or_else(|| env(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

/// Starts the exporter that the environment configures, if any.
pub(crate) fn provider_from_env(
    service: &'static str,
    host: &str,
) -> Result<Option<SdkTracerProvider>> {
    let is_set_to = |name, value| env(name).is_some_and(|found| found.eq_ignore_ascii_case(value));
    let is_disabled =
        is_set_to("OTEL_SDK_DISABLED", "true") || is_set_to("OTEL_TRACES_EXPORTER", "none");
    if is_disabled {
        return Ok(None);
    }
    let Some(endpoint) = exporter_option("ENDPOINT") else {
        return Ok(None);
    };
    ensure!(
        endpoint.starts_with("http://") || endpoint.starts_with("https://"),
        "invalid OTEL_EXPORTER_OTLP_ENDPOINT {endpoint:?}: expected an http:// or https:// URL"
    );
    let timeout = match exporter_option("TIMEOUT") {
        Some(ms) => Duration::from_millis(
            ms.parse().context("invalid OTEL_EXPORTER_OTLP_TIMEOUT: expected milliseconds")?,
        ),
        None => DEFAULT_EXPORT_TIMEOUT,
    };
    let protocol = match exporter_option("PROTOCOL").as_deref() {
        Some("http/protobuf") => Protocol::HttpBinary,
        _ => Protocol::HttpJson,
    };
    let client = CollectorClient::new(&endpoint, exporter_option("CERTIFICATE"), timeout)?;
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_http()
        .with_http_client(client)
        .with_protocol(protocol)
        .with_timeout(timeout)
        .build()
        .context("failed to set up the OTLP exporter")?;

    let mut batch = BatchConfigBuilder::default();
    if env("OTEL_BSP_MAX_QUEUE_SIZE").is_none() {
        batch = batch.with_max_queue_size(DEFAULT_QUEUE_SPANS);
    }
    if env("OTEL_BSP_SCHEDULE_DELAY").is_none() {
        batch = batch.with_scheduled_delay(DEFAULT_BATCH_DELAY);
    }
    let processor = BatchSpanProcessor::builder(exporter).with_batch_config(batch.build());
    let resource = Resource::builder_empty()
        .with_attributes([
            KeyValue::new("service.name", service),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("host.name", host.to_owned()),
            KeyValue::new("process.pid", i64::from(std::process::id())),
        ])
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(env("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)));
    let provider = SdkTracerProvider::builder()
        .with_span_processor(processor.build())
        .with_resource(resource.build());
    Ok(Some(provider.build()))
}

/// Turns on `kontiki_base::trace`, and returns a layer that passes its spans, and no others, to
/// `provider`.
pub(crate) fn layer<S>(provider: &SdkTracerProvider) -> impl Layer<S> + use<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    trace::enable(&W3cPropagator);
    tracing_opentelemetry::layer()
        .with_tracer(provider.tracer("kontiki"))
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_filter(Targets::new().with_target(trace::TARGET, Level::INFO))
}

struct W3cPropagator;

impl trace::Propagator for W3cPropagator {
    fn is_sampled(&self, traceparent: &str) -> bool {
        traceparent.trim().starts_with("00-")
            && extract(traceparent).span().span_context().is_sampled()
    }

    fn set_parent(&self, span: &Span, traceparent: &str) {
        // This only fails for a span that is disabled or has been entered already.
        let _ = span.set_parent(extract(traceparent));
    }

    fn current(&self) -> Option<String> {
        Context::map_current(|context| {
            if !context.span().span_context().is_sampled() {
                return None;
            }
            let mut headers = HashMap::<String, String>::new();
            TraceContextPropagator::new().inject_context(context, &mut headers);
            headers.remove(trace::HEADER)
        })
    }
}

fn extract(traceparent: &str) -> Context {
    let headers = HashMap::from([(trace::HEADER.to_owned(), traceparent.to_owned())]);
    TraceContextPropagator::new().extract_with_context(&Context::new(), &headers)
}

/// For tests: installs a global subscriber that sends finished spans to a channel. `None` if there
/// is a subscriber already.
pub fn collect_spans() -> Option<mpsc::Receiver<SpanData>> {
    let (sender, spans) = mpsc::channel(DEFAULT_QUEUE_SPANS);
    let provider = SdkTracerProvider::builder().with_simple_exporter(ChannelExporter(sender));
    let subscriber = tracing_subscriber::registry().with(layer(&provider.build()));
    tracing::subscriber::set_global_default(subscriber).ok()?;
    Some(spans)
}

#[derive(Debug)]
struct ChannelExporter(mpsc::Sender<SpanData>);

impl SpanExporter for ChannelExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        for span in batch {
            let _ = self.0.try_send(span);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::Status;

    use super::*;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[tokio::test]
    async fn spans_join_the_trace_of_a_sampled_traceparent_only() {
        let header = || async { trace::traceparent() };
        assert_eq!(
            trace::remote_child_span(Some(PARENT), "off", String::new, header()).await,
            None
        );

        let mut spans = collect_spans().unwrap();
        assert!(collect_spans().is_none());
        let request = async {
            trace::record_status_code(503);
            trace::span("inner", || "details".into(), header()).await
        };
        let inner_header =
            trace::remote_child_span(Some(PARENT), "outer", String::new, request).await;
        let inner = spans.recv().await.unwrap();
        let outer = spans.recv().await.unwrap();
        assert_eq!((&*inner.name, &*outer.name), ("inner", "outer"));
        assert!(inner.attributes.contains(&KeyValue::new("kontiki.about", "details")));
        assert!(outer.attributes.contains(&KeyValue::new("http.response.status_code", 503)));
        assert_eq!(inner.status, Status::Unset);
        assert_eq!(outer.status, Status::error("HTTP status 503"));
        let inner_id = inner.span_context.span_id().to_string();
        assert_eq!(inner_header, Some(PARENT.replace("b7ad6b7169203331", &inner_id)));
        assert_eq!(inner.parent_span_id, outer.span_context.span_id());
        assert_eq!(outer.parent_span_id.to_string(), "b7ad6b7169203331");
        assert_eq!(outer.span_context.trace_id().to_string(), PARENT[3..35]);

        let unsampled = PARENT.replace("-01", "-00");
        let future_version = PARENT.replace("00-0a", "01-0a");
        for ignored in ["", "00-0-0-01", &unsampled, &future_version] {
            assert_eq!(
                trace::remote_child_span(Some(ignored), "x", String::new, header()).await,
                None
            );
        }
        assert_eq!(trace::span("untraced", String::new, header()).await, None);
        assert!(spans.try_recv().is_err());
    }
}
