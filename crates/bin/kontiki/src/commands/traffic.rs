//! `kontiki traffic`, the hidden process that serves a node's DNS and proxy. Its agent starts it.

use anyhow::Result;
use kontiki_config::AgentConfig;
use kontiki_daemon as daemon;
use kontiki_io::signal::shutdown_signal;
use kontiki_telemetry as telemetry;
use kontiki_traffic::Launcher;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[arg(long)]
    node_name: String,
    /// Log filter
    #[arg(long)]
    log: String,
}

/// How the agent with this config starts its traffic process.
pub fn launcher(config: &AgentConfig) -> Launcher {
    if kontiki_network::container::root().is_some() {
        return Launcher::Thread;
    }
    let (_, filter) = telemetry::filter(&config.log);
    // An agent with existing data starts even if its log filter is invalid, so its traffic process
    // must start too.
    let filter = if telemetry::check_filter(&filter).is_ok() { filter.as_str() } else { "info" };
    let name = &config.node_name;
    Launcher::Process(vec![
        "traffic".into(),
        format!("--node-name={name}"),
        format!("--log={filter}"),
    ])
}

pub fn run(args: &Args) -> Result<()> {
    let listener = kontiki_traffic::detach()?;
    // The proxy starts its own threads when it has routes.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        daemon::init()?;
        let writer = || kontiki_io::output::LogWriter;
        telemetry::start("kontiki-traffic", &args.node_name, &args.log, writer)?;
        daemon::protect_from_oom_killer();
        daemon::purge_memory_in_background();
        Ok(kontiki_traffic::serve(listener, Box::pin(shutdown_signal()?)).await?)
    })
}
