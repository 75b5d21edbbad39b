//! Logs on stderr with one line for each event, filtered by the configuration or `KONTIKI_LOG`, and traces that are sent to a
//! collector if one is configured.

mod otlp;

use anyhow::{Context, Result};
use tracing_subscriber::EnvFilter;

/// Starts logging with `filter` unless the environment says otherwise, and tracing if it asks for that.
pub fn start(service: &'static str, filter: &str) -> Result<()> {
    let filter = std::env::var("KONTIKI_LOG").unwrap_or_else(|_| filter.to_owned());
    // openraft warns of each attempt to reach a peer that is down; `kontiki_consensus` tells what changed.
    let filter = format!("{filter},openraft=error,h2=warn,hyper=warn,tower=warn,rustls=error");
    let filter = EnvFilter::try_new(&filter).with_context(|| format!("bad log filter {filter}"))?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| crate::output::LogWriter)
        .with_ansi(false)
        .try_init()
        .map_err(|error| anyhow::anyhow!("{error}"))?;
    otlp::start(service)
}
