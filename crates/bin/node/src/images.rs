//! Applies the config keys for pulling images: time-outs, and the sources of registry credentials.

use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_agent::{CredentialProvider, CredentialSources};
use kontiki_config::{AgentConfig, ImageGc};
use kontiki_runtime::docker::{DEFAULT_PROGRESS_TIMEOUT, Docker};

/// A client of the Docker Engine.
pub fn engine(config: &AgentConfig) -> Docker {
    let seconds = config.image_pull_progress_timeout;
    let timeout = seconds.map(|seconds| Duration::from_secs(seconds.get().into()));
    let mut engine = Docker::new(&config.docker_host);
    // The pull journal leads to the removal of images that may be damaged, but `image-gc = "off"`
    // forbids removing any image.
    if config.image_gc != Some(ImageGc::Off) {
        engine = engine.with_pull_journal(config.data_dir.join("unsynced-images"));
    }
    engine.with_progress_timeout(timeout.unwrap_or(DEFAULT_PROGRESS_TIMEOUT))
}

pub fn credential_sources(config: &AgentConfig) -> Result<CredentialSources> {
    let providers = match (
        &config.image_credential_provider_config,
        &config.image_credential_provider_bin_dir,
    ) {
        (Some(path), Some(bin_dir)) => CredentialProvider::load(path, bin_dir)?,
        (None, None) => Vec::new(),
        _ => bail!(
            "set both `image-credential-provider-config` and `image-credential-provider-bin-dir`, or neither"
        ),
    };
    Ok(CredentialSources::from_environment(providers))
}
