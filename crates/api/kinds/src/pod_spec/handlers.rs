//! Validation of probes and lifecycle handlers.

use k8s_openapi::api::core::v1::{
    Container, ExecAction, GRPCAction, HTTPGetAction, Lifecycle, LifecycleHandler, Probe,
    SleepAction, TCPSocketAction,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::names;

/// The signals of Linux without the prefix `SIG`, except for the real-time ones.
const SIGNALS: &[&str] = &[
    "ABRT", "ALRM", "BUS", "CHLD", "CLD", "CONT", "FPE", "HUP", "ILL", "INT", "IO", "IOT", "KILL",
    "PIPE", "POLL", "PROF", "PWR", "QUIT", "SEGV", "STKFLT", "STOP", "SYS", "TERM", "TRAP", "TSTP",
    "TTIN", "TTOU", "URG", "USR1", "USR2", "VTALRM", "WINCH", "XCPU", "XFSZ",
];

#[derive(Default)]
struct Handler<'a> {
    exec: Option<&'a ExecAction>,
    http_get: Option<&'a HTTPGetAction>,
    tcp_socket: Option<&'a TCPSocketAction>,
    grpc: Option<&'a GRPCAction>,
    sleep: Option<&'a SleepAction>,
}

pub fn validate_container_handlers(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Container,
    grace_seconds: Option<i64>,
) {
    if let Some(lifecycle) = &container.lifecycle {
        validate_lifecycle(errors, &path.child("lifecycle"), lifecycle, grace_seconds);
    }
    if let Some(probe) = &container.liveness_probe {
        validate_probe(errors, &path.child("livenessProbe"), probe);
        validate_success_threshold(errors, &path.child("livenessProbe"), probe);
    }
    if let Some(probe) = &container.readiness_probe {
        let path = path.child("readinessProbe");
        validate_probe(errors, &path, probe);
        if let Some(seconds) = probe.termination_grace_period_seconds {
            let path = path.child("terminationGracePeriodSeconds");
            errors.invalid(path, seconds, "must not be set for readinessProbes");
        }
    }
    if let Some(probe) = &container.startup_probe {
        validate_probe(errors, &path.child("startupProbe"), probe);
        validate_success_threshold(errors, &path.child("startupProbe"), probe);
    }
}

fn validate_success_threshold(errors: &mut Errors, path: &Path<'_>, probe: &Probe) {
    let threshold = probe.success_threshold.unwrap_or_default();
    if threshold != 1 {
        errors.invalid(path.child("successThreshold"), threshold, "must be 1");
    }
}

fn validate_probe(errors: &mut Errors, path: &Path<'_>, probe: &Probe) {
    let handler = Handler {
        exec: probe.exec.as_ref(),
        http_get: probe.http_get.as_ref(),
        tcp_socket: probe.tcp_socket.as_ref(),
        grpc: probe.grpc.as_ref(),
        sleep: None,
    };
    validate_handler(errors, path, &handler, None);
    for (name, value) in [
        ("initialDelaySeconds", probe.initial_delay_seconds),
        ("timeoutSeconds", probe.timeout_seconds),
        ("periodSeconds", probe.period_seconds),
        ("successThreshold", probe.success_threshold),
        ("failureThreshold", probe.failure_threshold),
    ] {
        errors.nonnegative_if_set(path.child(name), value);
    }
    if let Some(seconds) = probe.termination_grace_period_seconds
        && seconds <= 0
    {
        let path = path.child("terminationGracePeriodSeconds");
        errors.invalid(path, seconds, "must be greater than 0");
    }
}

fn validate_lifecycle(
    errors: &mut Errors,
    path: &Path<'_>,
    lifecycle: &Lifecycle,
    grace_seconds: Option<i64>,
) {
    for (name, handler) in [("postStart", &lifecycle.post_start), ("preStop", &lifecycle.pre_stop)]
    {
        if let Some(handler) = handler {
            let handler = from_lifecycle(handler);
            validate_handler(errors, &path.child(name), &handler, grace_seconds);
        }
    }
    // Upstream drops this field unless a feature gate is on. Kontiki's nodes send the signal, so it
    // must be valid.
    if let Some(signal) = lifecycle.stop_signal.as_deref().filter(|signal| !is_signal(signal)) {
        errors.invalid(path.child("stopSignal"), signal, "must be a Linux signal, such as SIGTERM");
    }
}

/// Whether Docker knows the signal: by its number, or by its name with or without `SIG`.
fn is_signal(signal: &str) -> bool {
    let is_at_most =
        |number: &str, max: u8| number.parse().is_ok_and(|number| (1..=max).contains(&number));
    let upper = signal.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    SIGNALS.contains(&name)
        || matches!(name, "RTMIN" | "RTMAX")
        || name.strip_prefix("RTMIN+").is_some_and(|offset| is_at_most(offset, 15))
        || name.strip_prefix("RTMAX-").is_some_and(|offset| is_at_most(offset, 14))
        || is_at_most(signal, 64)
}

fn from_lifecycle(handler: &LifecycleHandler) -> Handler<'_> {
    Handler {
        exec: handler.exec.as_ref(),
        http_get: handler.http_get.as_ref(),
        tcp_socket: handler.tcp_socket.as_ref(),
        grpc: None,
        sleep: handler.sleep.as_ref(),
    }
}

fn validate_handler(
    errors: &mut Errors,
    path: &Path<'_>,
    handler: &Handler<'_>,
    grace_seconds: Option<i64>,
) {
    let mut handler_count = 0;
    // Returns true for the first handler type and rejects any further one.
    let mut is_first = |errors: &mut Errors, name: &str| {
        handler_count += 1;
        if handler_count > 1 {
            errors.forbidden(path.child(name), "may not specify more than 1 handler type");
        }
        handler_count == 1
    };
    if let Some(exec) = handler.exec
        && is_first(errors, "exec")
        && exec.command.or_empty().is_empty()
    {
        errors.required(path.child("exec.command"), "");
    }
    if let Some(action) = handler.http_get
        && is_first(errors, "httpGet")
    {
        validate_http_get(errors, &path.child("httpGet"), action);
    }
    if let Some(action) = handler.tcp_socket
        && is_first(errors, "tcpSocket")
    {
        validate_port(errors, path.child("tcpSocket.port"), &action.port);
    }
    if let Some(action) = handler.grpc
        && is_first(errors, "grpc")
    {
        validate_port(errors, path.child("grpc.port"), &IntOrString::Int(action.port));
    }
    if let Some(sleep) = handler.sleep
        && is_first(errors, "sleep")
        && let Some(grace) = grace_seconds
        && !(0..=grace).contains(&sleep.seconds)
    {
        let detail =
            format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
        errors.invalid(path.child("sleep"), sleep.seconds, detail);
    }
    if handler_count == 0 {
        errors.required(*path, "must specify a handler type");
    }
}

fn validate_http_get(errors: &mut Errors, path: &Path<'_>, action: &HTTPGetAction) {
    if action.path.or_empty().is_empty() {
        errors.required(path.child("path"), "");
    }
    validate_port(errors, path.child("port"), &action.port);
    let supported = &["HTTP", "HTTPS"];
    errors.one_of_if_set(path.child("scheme"), Some(action.scheme.or_empty()), supported);
    for header in action.http_headers.or_empty() {
        errors.check(path.child("httpHeaders"), &header.name, names::http_header);
    }
}

/// Validates a port number or name.
pub fn validate_port(errors: &mut Errors, path: Path<'_>, port: &IntOrString) {
    match port {
        IntOrString::Int(number) => {
            errors.port_number(path, *number);
        }
        IntOrString::String(name) => errors.check(path, name, names::port_name),
    }
}
