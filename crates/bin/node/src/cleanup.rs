//! `kontiki agent --cleanup`: removes what a node has created on its machine.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures::future::LocalBoxFuture;
use kontiki_agent::{Agent, Grace, Setup};
use kontiki_base::clock::SystemClock;
use kontiki_config::{AgentConfig, RuntimeKind};
use kontiki_containerd::Containerd;
use kontiki_runtime::fake::Fake;
use kontiki_runtime::images::{OLD_PAUSE_IMAGES, PAUSE_IMAGE};

use crate::{process, runtime, setup};

pub struct CleanupOptions {
    /// Whether running containers get their grace periods.
    pub grace: Grace,
    /// Whether to remove images too. With an external runtime, this removes the pause image and the
    /// images that were uploaded to the cluster. The built-in containerd is removed with all of its
    /// images.
    pub purge: bool,
    /// Whether to clean up without contacting the container runtime. The containers of an external
    /// runtime then remain.
    pub without_runtime: bool,
}

/// Removes the node's containers and networks, and stops its built-in containerd.
pub fn clean_up(
    mut config: AgentConfig,
    options: CleanupOptions,
) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        process::check_root()?;
        // A cleanup pulls no images, and the credential plugins may have been uninstalled already.
        config.image_credential_provider_config = None;
        config.image_credential_provider_bin_dir = None;
        // Use the runtime that the agent recorded when it last ran. That runtime has the
        // containers, even if the config now names a different runtime.
        if let Some(recorded) = RuntimeKind::recorded(&config.data_dir)? {
            config.runtime = Some(recorded.to_string());
        }
        let setup = setup::build(config, None)?;
        remove_node(setup, options).await.context("failed to clean up this node")
    })
}

async fn remove_node(mut setup: Setup, options: CleanupOptions) -> Result<()> {
    let CleanupOptions { grace, purge, mut without_runtime } = options;
    let kind = setup.config.runtime_kind()?;
    // While a node switches runtimes, it may have a built-in containerd that it does not use.
    let builtin = Containerd::find(&setup.config.data_dir)?;
    let is_builtin = kind == RuntimeKind::Builtin;
    let containerd_in_use = if is_builtin { builtin.as_ref() } else { None };
    if containerd_in_use.is_some()
        && !without_runtime
        && let Err(error) = runtime::open(&setup.config, &kind).await
    {
        tracing::warn!("killing the containers without containerd: {error:#}");
        without_runtime = true;
    }
    if without_runtime {
        if let Some(containerd) = containerd_in_use {
            containerd.clean_up().await?;
        }
        // With a fake runtime, the agent finds no containers and goes on to remove everything else.
        setup.runtime = Arc::new(Fake::new(SystemClock::shared(), |_| None));
    }
    let cleaned = Agent::cleanup(&setup, grace).await;
    match builtin {
        Some(containerd) if purge => containerd.purge().await?,
        Some(containerd) => containerd.clean_up().await?,
        None => {}
    }
    cleaned?;
    if purge {
        if !is_builtin {
            Agent::remove_cluster_images(&setup).await?;
            for image in OLD_PAUSE_IMAGES.iter().chain([&PAUSE_IMAGE]) {
                setup.runtime.remove_image(image).await?;
            }
        }
        RuntimeKind::clear_record(&setup.config.data_dir)?;
    }
    Ok(())
}
