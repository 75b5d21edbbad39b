//! `kontiki agent`: one node, or many simulated nodes.

use anyhow::{Result, bail};
use kontiki_config::AgentConfig;
pub use kontiki_daemon::agent::Args;
use kontiki_daemon::agent::merge;
use kontiki_daemon::{self as daemon, preflight};
use kontiki_node::{CleanupOptions, Grace, Node};

use crate::upgrade;

/// Runs until the process gets a signal. After SIGTERM, the containers and the traffic process keep
/// running. SIGUSR1 stops them first.
pub async fn run(args: Args) -> Result<()> {
    daemon::init()?;
    kontiki_node::reset_inherited_state()?;
    let mut dir = None;
    if args.hollow.is_none() {
        let default = AgentConfig::default().data_dir;
        dir = Some(upgrade::launch(&args.config, &args.data_dir, default).await?);
    }
    let cleanup = cleanup_options(&args)?;
    let kubeconfig = args.kubeconfig.clone();
    let config_file = daemon::load_config(args.config.as_deref())?;
    let config = merge(args, config_file);
    preflight::agent(&config, cleanup.is_some()).start("kontiki-agent")?;
    if config.hollow > 0 {
        return kontiki_node::run_hollow_nodes(&config, &kubeconfig).await;
    }
    if let Some(options) = cleanup {
        return kontiki_node::clean_up(config, options).await;
    }
    daemon::protect_from_oom_killer();
    daemon::purge_memory_in_background();
    let data_dir = config.data_dir.clone();
    let is_enabled = config.remote_upgrade;
    let traffic = super::traffic::launcher(&config);
    let node = Node::prepare(config, dir, traffic).await?;
    upgrade::run(&data_dir, is_enabled, node.run()).await
}

/// Returns `None` without `--cleanup`.
fn cleanup_options(args: &Args) -> Result<Option<CleanupOptions>> {
    if args.now && !args.cleanup {
        bail!("--now needs --cleanup");
    }
    Ok(args.cleanup.then_some(CleanupOptions {
        grace: if args.now { Grace::Skip } else { Grace::Honour },
        purge: args.purge,
        without_runtime: args.without_runtime,
    }))
}
