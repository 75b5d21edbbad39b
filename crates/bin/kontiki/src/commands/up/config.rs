//! Checks the user's `config.toml` before a start changes anything, and reports its effects.

use std::path::Path;

use anyhow::{Context as _, Result};
use kontiki_daemon::preflight;
use kontiki_io::output;
use kontiki_local::clusters;
use kontiki_local::configs::{ConfigFile, Configs};
use kontiki_local::layout::Layout;
use kontiki_local::process::Process;
use kontiki_local::settings::Settings;

pub struct CheckedConfig {
    file: ConfigFile,
    configs: Configs,
}

/// Fails if a process would refuse its config. `given` is the file of `--config`.
pub fn check(layout: &Layout, settings: &Settings, given: Option<&Path>) -> Result<CheckedConfig> {
    let file = ConfigFile::load(layout, given)?;
    let configs = Configs::new(layout, settings, &file, None)?;
    let path = given.map_or_else(|| layout.config_file(), Path::to_owned);
    let invalid = |name: &str| {
        let path = path.display();
        let generated = layout.config(name);
        format!(
            "{name} cannot use a value that is set in {path} or was edited in {}",
            generated.display()
        )
    };
    // Processes tolerate some values that they have run with, so unchanged configs are not checked.
    for server in configs.servers.iter().filter(|it| it.is_customized) {
        preflight::server(&server.config)
            .ensure_valid()
            .and_then(|()| server.config.clone().complete())
            .with_context(|| invalid(&server.name))?;
    }
    for node in configs.agents.iter().filter(|it| it.is_customized) {
        preflight::agent(&node.config, false)
            .ensure_valid()
            .and_then(|()| kontiki_node::check_values(&node.config))
            .with_context(|| invalid(&node.name))?;
    }
    Ok(CheckedConfig { file, configs })
}

impl CheckedConfig {
    /// Stores the file in the cluster's directory, and says what becomes of earlier changes.
    pub fn install(&self, layout: &Layout) -> Result<()> {
        if let Some(previous) = self.file.install(layout)? {
            let file = layout.config_file();
            let previous = previous.display();
            output::warn(&format!(
                "replaced {}. The old file is kept as {previous}.",
                file.display()
            ));
        }
        for note in self.configs.notes() {
            output::warn(note);
        }
        Ok(())
    }

    /// Says which processes need a restart, and whether other machines can reach the cluster.
    pub fn print_notes(&self, layout: &Layout, settings: &Settings) {
        let processes = Process::all(layout);
        let outdated: Vec<&str> = processes
            .iter()
            .filter(|it| it.has_outdated_config())
            .map(|it| it.name.as_str())
            .collect();
        if !outdated.is_empty() {
            let names = outdated.join(", ");
            let flag = clusters::flag(layout);
            println!(
                "The config of {names} has changed. Run `kontiki stop{flag}`, then `kontiki start{flag}`, to apply it."
            );
        }
        let is_open = self.configs.agents.iter().any(|it| it.config.lan_access);
        if is_open && settings.containers.is_none() {
            println!(
                "Ingresses, NodePorts, LoadBalancer Services, host ports and the kubelet port are open to your network.\n\
                 To close them, set `lan-access = false` below [agent] in {}.",
                layout.config_file().display()
            );
        }
    }
}
