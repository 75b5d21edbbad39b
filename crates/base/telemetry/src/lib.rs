//! Sets up logging and distributed tracing. Logs have one line per event and are filtered by the
//! configuration or `KONTIKI_LOG`. Traces are exported only if an OpenTelemetry collector is
//! configured.

mod http_client;
mod otlp;

use anyhow::{Context, Result};
pub use otlp::collect_spans;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

/// The environment variable that takes precedence over the key `log`.
const VARIABLE: &str = "KONTIKI_LOG";

/// Log targets that existing filters may name, and the targets under which their code logs now.
const TARGET_ALIASES: &[(&str, &[&str])] = &[
    ("kontiki_agent::cache", &["kontiki_agent_core::cache"]),
    ("kontiki_agent::cgroups", &["kontiki_agent_cgroups"]),
    ("kontiki_agent::csi", &["kontiki_agent_volumes::csi"]),
    ("kontiki_agent::csi::registration", &["kontiki_agent_devices::plugin_watcher"]),
    ("kontiki_agent::devices", &["kontiki_agent_devices"]),
    ("kontiki_agent::files", &["kontiki_agent_core::files"]),
    ("kontiki_agent::images", &["kontiki_agent_images"]),
    ("kontiki_agent::machine", &["kontiki_agent_core::machine"]),
    ("kontiki_agent::node", &["kontiki_agent_core::node"]),
    ("kontiki_agent::stats", &["kontiki_agent_stats"]),
    ("kontiki_agent::volumes", &["kontiki_agent_volumes"]),
    ("kontiki_api", &["kontiki_cel", "kontiki_kinds", "kontiki_policy", "kontiki_scheme"]),
    ("kontiki_gateway", &["kontiki_rest", "kontiki_streaming"]),
    ("kontiki_rpc", &["kontiki_grpc"]),
    ("kontiki::commands::agent", &["kontiki_node"]),
    ("kontiki::daemon::oom_score", &["kontiki_daemon::oom_score"]),
    ("kontiki::preflight", &["kontiki_daemon::preflight"]),
    ("kontiki::pki", &["kontiki_pki"]),
    ("kontiki::server", &["kontiki_server"]),
];

/// Returns the name of the setting that provides the effective log filter, and that filter.
pub fn filter(configured: &str) -> (&'static str, String) {
    match std::env::var(VARIABLE) {
        Ok(filter) if !filter.is_empty() => (VARIABLE, filter),
        _ => ("log", configured.to_owned()),
    }
}

/// Validates a filter. `EnvFilter` treats any unknown word as a module name, so a mistyped level
/// would turn logging off.
pub fn check_filter(filter: &str) -> Result<(), String> {
    const LEVELS: &str = "off, error, warn, info, debug or trace";
    if directives(filter).next().is_none() {
        return Err(format!("expected a level: {LEVELS}"));
    }
    for directive in directives(filter) {
        if directive.parse::<LevelFilter>().is_ok() {
            continue;
        }
        let target = directive.split(['=', '[']).next().unwrap_or_default();
        let is_path = target.chars().all(|c| c.is_alphanumeric() || "_:".contains(c));
        let is_bare_word = target == directive && !target.contains("::");
        let is_mistyped_level = is_bare_word && !target.starts_with("kontiki");
        if !is_path || is_mistyped_level || directive.parse::<Directive>().is_err() {
            return Err(format!(
                "{directive:?} is neither a level ({LEVELS}) nor a module with a level, such as kontiki_consensus=debug"
            ));
        }
    }
    Ok(())
}

fn directives(filter: &str) -> impl Iterator<Item = &str> {
    filter.split(',').map(str::trim).filter(|directive| !directive.is_empty())
}

/// Adds a directive for each alias. The user's own directives come last, so that they take
/// precedence.
fn expand_aliases(filter: &str) -> String {
    let mut expanded = Vec::new();
    for directive in directives(filter) {
        for (old, targets) in TARGET_ALIASES {
            if let Some(rest) = directive.strip_prefix(old)
                && (rest.is_empty() || rest.starts_with(['=', ':', '[']))
            {
                expanded.extend(targets.iter().map(|target| format!("{target}{rest}")));
            }
        }
    }
    expanded.extend(directives(filter).map(str::to_owned));
    expanded.join(",")
}

/// Installs the global subscriber: logs filtered by `filter`, and traces if the environment names a
/// collector. Must be called inside a tokio runtime.
pub fn start(
    service: &'static str,
    host: &str,
    filter: &str,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Result<()> {
    // openraft warns about every attempt to reach a peer that is down; `kontiki_consensus` logs the
    // changes instead.
    const QUIET: &str =
        "openraft=error,h2=warn,hyper=warn,tower=warn,rustls=error,rustic_core=warn";
    // Trace spans are turned off here, or their fields would be prefixed to the log lines within
    // them.
    let filter = format!("{},{QUIET},{}=off", expand_aliases(filter), kontiki_base::trace::TARGET);
    let filter =
        EnvFilter::try_new(&filter).with_context(|| format!("invalid log filter {filter}"))?;
    let logs = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(false)
        // A failed write would be reported by `eprintln!`, which panics if stderr is a file on a
        // full disk.
        .log_internal_errors(false);
    let registry = tracing_subscriber::registry();
    match otlp::provider_from_env(service, host)? {
        Some(provider) => {
            registry.with(logs.with_filter(filter)).with(otlp::layer(&provider)).try_init()?
        }
        // A global filter is cheaper than one per layer.
        None => registry.with(logs).with(filter).try_init()?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_crate_names_are_expanded() {
        assert_eq!(
            expand_aliases("info, kontiki_gateway=debug,kontiki_rpc::guard,kontiki_apiserver=warn"),
            "kontiki_rest=debug,kontiki_streaming=debug,kontiki_grpc::guard,\
     info,kontiki_gateway=debug,kontiki_rpc::guard,kontiki_apiserver=warn"
        );
    }

    #[test]
    fn filters_that_would_silently_match_nothing_are_rejected() {
        for filter in [
            "info",
            "WARN",
            "off",
            "kontiki",
            "info, kontiki_consensus=debug,",
            "tonic::transport",
            "[request]=trace",
        ] {
            assert_eq!(check_filter(filter), Ok(()), "{filter}");
        }
        for filter in [
            "",
            "verbose",
            "warning",
            "info,debg",
            "kontiki=loud",
            "kontiki-consensus=debug",
            "info debug",
        ] {
            assert!(check_filter(filter).is_err(), "{filter}");
        }
    }
}
