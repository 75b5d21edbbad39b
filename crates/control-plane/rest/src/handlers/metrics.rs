//! `/metrics` and `/metrics/slis`, and the labels by which REST requests are counted.

use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{Method, StatusCode};
use kontiki_apimachinery::version::{MINOR, VERSION};
use kontiki_apiserver::metric_labels;
use kontiki_base::exposition::Exposition;
use kontiki_base::metrics::{METRICS, Request};
use kontiki_base::procfs::{self, cpu_seconds};

use crate::encoding::respond::{self, Response};
use crate::health::Check;
use crate::routing::route::ParsedRequest;
use crate::state::AppState;

pub(super) fn labels<'a>(parsed: &'a ParsedRequest, parts: &Parts) -> Request<'a> {
    let target = parsed.target();
    let mut labels = metric_labels(parsed.verb(&parts.method), target);
    let content_type = parts.headers.get(CONTENT_TYPE);
    if parts.method == Method::PATCH
        && content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/apply-patch"))
    {
        labels.verb = "APPLY";
    }
    if target.is_none() && parsed.is_long_running {
        labels.verb = "WATCH";
    }
    labels.is_dry_run = parsed.query.get("dryRun") == Some("All");
    labels
}

fn respond(Exposition(text): Exposition) -> Response {
    respond::with_body(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text.into())
}

/// All metrics of this process.
pub(crate) fn serve(state: &AppState) -> Response {
    let mut text = Exposition(METRICS.render());
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let n_tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    for (description, value) in [
        (
            ["process_cpu_seconds_total", "counter", "CPU time of this process."],
            cpu_seconds(&read("/proc/self/stat")),
        ),
        (
            ["process_resident_memory_bytes", "gauge", "Resident memory of this process."],
            resident_bytes(&read("/proc/self/status")),
        ),
        (
            [
                "go_goroutines",
                "gauge",
                "Number of the API server's async tasks, the equivalent of goroutines.",
            ],
            Some(n_tasks as f64),
        ),
    ] {
        text.add(description, value.map(|value| ("", value)));
    }
    let labels = format!(
        "{{major=\"1\",minor=\"{MINOR}\",git_version=\"{VERSION}+kontiki.{}\"}}",
        env!("CARGO_PKG_VERSION")
    );
    text.add(
        ["kubernetes_build_info", "gauge", "Always 1. The labels show the version."],
        [(labels, 1.0)],
    );
    if let Some(findings) = &state.findings {
        findings.add_metrics(&mut text);
    }
    respond(text)
}

/// The results of the health checks.
pub(super) async fn serve_slis(checks: &[Check]) -> Response {
    let mut results = vec![("ping", true, true)];
    for check in checks {
        results.push((check.name, check.live, (check.run)().await.is_ok()));
    }
    let mut samples = Vec::new();
    for (name, is_live, has_passed) in results {
        for endpoint in ["healthz", "readyz"].into_iter().chain(is_live.then_some("livez")) {
            samples
                .push((format!("{{name=\"{name}\",type=\"{endpoint}\"}}"), f64::from(has_passed)));
        }
    }
    let mut text = Exposition::default();
    text.add(["kubernetes_healthcheck", "gauge", "1 if a health check passes."], samples);
    respond(text)
}

fn resident_bytes(status: &str) -> Option<f64> {
    procfs::size_bytes(status, "VmRSS").map(|bytes| bytes as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_proc() {
        assert_eq!(
            cpu_seconds("7 (a) b) S 1 7 7 0 -1 4194560 90 0 0 0 250 50 9 9 20 0"),
            Some(3.0)
        );
        assert_eq!(resident_bytes("VmHWM:\t 9 kB\nVmRSS:\t    2 kB\n"), Some(2048.0));
        assert_eq!((cpu_seconds(""), resident_bytes("")), (None, None));
    }
}
