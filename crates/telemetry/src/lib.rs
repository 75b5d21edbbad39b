//! Logs on stderr with one line for each event, filtered by the configuration or `KONTIKI_LOG`, and traces that are sent to a
//! collector if one is configured.

mod otlp;

use anyhow::{Context, Result};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::fmt::MakeWriter;

/// The environment variable that takes precedence over the key `log`.
const VARIABLE: &str = "KONTIKI_LOG";

/// The filter in force, and the name of the setting that it comes from.
pub fn filter(configured: &str) -> (&'static str, String) {
    match std::env::var(VARIABLE) {
        Ok(filter) if !filter.is_empty() => (VARIABLE, filter),
        _ => ("log", configured.to_owned()),
    }
}

/// Checks a filter. `EnvFilter` takes any unknown word for the name of a module, so a mistyped level would turn the log off.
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
        let is_path = target
            .chars()
            .all(|c| c.is_alphanumeric() || "_:".contains(c));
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
    filter
        .split(',')
        .map(str::trim)
        .filter(|directive| !directive.is_empty())
}

/// Starts logging with `filter`, and tracing if the environment asks for that.
pub fn start(
    service: &'static str,
    host: &str,
    filter: &str,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Result<()> {
    let filter = directives(filter).collect::<Vec<_>>().join(",");
    // openraft warns of each attempt to reach a peer that is down; `kontiki_consensus` tells what changed.
    let filter = format!("{filter},openraft=error,h2=warn,hyper=warn,tower=warn,rustls=error");
    let filter = EnvFilter::try_new(&filter).with_context(|| format!("bad log filter {filter}"))?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(false)
        // A failed write would be reported by `eprintln!`, which panics if stderr is a file on a full disk.
        .log_internal_errors(false)
        .try_init()
        .map_err(|error| anyhow::anyhow!("{error}"))?;
    otlp::start(service, host)
}

#[cfg(test)]
mod tests {
    use super::*;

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
