//! Builds the scheduler's profiles from their settings.

use anyhow::{Result, anyhow};
use kontiki_config::ProfileConfig;
use kontiki_scheduler::{Profile, ScoringStrategy};

pub fn profile(config: &ProfileConfig) -> Result<Profile> {
    let strategy =
        if config.pack { ScoringStrategy::MostAllocated } else { ScoringStrategy::LeastAllocated };
    Profile::new(&config.name, strategy, &config.disable, &config.weights)
        .map_err(|reason| anyhow!("profile {:?}: {reason}", config.name))
}
