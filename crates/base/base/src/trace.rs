//! Distributed tracing: `tracing` spans that belong to a W3C trace context.
//!
//! Only requests that arrive with a sampled `traceparent` header are traced. Until
//! `kontiki-telemetry` installs a `Propagator`, no spans are created, and each function here costs
//! one atomic load.

use std::fmt::Display;
use std::sync::OnceLock;

use tracing::field::{Empty, display};
use tracing::instrument::Instrumented;
use tracing::{Instrument as _, Span};

/// The HTTP header and gRPC metadata key that carries the trace context.
pub const HEADER: &str = "traceparent";
/// The annotation that carries the trace context of the request that created a pod. The node starts
/// the pod long after that request has been answered.
pub const ANNOTATION: &str = "kontiki.io/traceparent";
/// The `tracing` target of all spans that are exported.
pub const TARGET: &str = module_path!();

/// Converts between `traceparent` values and spans. This trait keeps OpenTelemetry out of the
/// crates that record spans.
pub trait Propagator: Send + Sync {
    /// Whether `traceparent` is valid and has the sampled flag.
    fn is_sampled(&self, traceparent: &str) -> bool;

    fn set_parent(&self, span: &Span, traceparent: &str);

    /// The `traceparent` of the current span, if it is sampled.
    fn current(&self) -> Option<String>;
}

static PROPAGATOR: OnceLock<&'static dyn Propagator> = OnceLock::new();

/// Turns tracing on. Only the first call has an effect.
pub fn enable(propagator: &'static dyn Propagator) {
    PROPAGATOR.get_or_init(|| propagator);
}

/// The `traceparent` to send to other processes; `None` outside of a trace.
pub fn traceparent() -> Option<String> {
    PROPAGATOR.get()?.current()
}

/// Runs `work` in a child of the current span. Outside of a trace, `describe` is not called and
/// nothing is recorded.
pub fn span<F: Future>(
    name: &'static str,
    describe: impl FnOnce() -> String,
    work: F,
) -> Instrumented<F> {
    work.instrument(traceparent().map_or_else(Span::none, |_| new_span(name, &describe())))
}

/// Runs `work` in a child of a span in another process, if `traceparent` names a sampled one.
pub fn remote_child_span<F: Future>(
    traceparent: Option<&str>,
    name: &'static str,
    describe: impl FnOnce() -> String,
    work: F,
) -> Instrumented<F> {
    let span = match (PROPAGATOR.get(), traceparent) {
        (Some(propagator), Some(parent)) if propagator.is_sampled(parent) => {
            let span = new_span(name, &describe());
            propagator.set_parent(&span, parent);
            span
        }
        _ => Span::none(),
    };
    work.instrument(span)
}

/// Sets the status of the current span to `Error`.
pub fn record_error(error: impl Display) {
    if PROPAGATOR.get().is_some() {
        Span::current().record("otel.status_description", display(error));
    }
}

/// Records the HTTP status code of a response in the current span. A server error also fails the
/// span.
pub fn record_status_code(code: u16) {
    if PROPAGATOR.get().is_some() {
        Span::current().record("http.response.status_code", i64::from(code));
        if code >= 500 {
            record_error(format_args!("HTTP status {code}"));
        }
    }
}

fn new_span(name: &'static str, description: &str) -> Span {
    tracing::info_span!(
        "span",
        otel.name = name,
        kontiki.about = description,
        otel.status_description = Empty,
        http.response.status_code = Empty,
    )
}
