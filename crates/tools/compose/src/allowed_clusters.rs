//! Pins a project to its clusters: `x-clusters` at the top of the Compose file lists the servers on
//! which commands may change the project.
//!
//! A local cluster is always allowed, because each developer's local cluster has another ID, and
//! the same file serves for development.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, bail};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::safeguards::{self, Pin};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::load::{self, Input, Loaded, Options};
use crate::secrets;

pub const KEY: &str = "x-clusters";

/// Checks the selected cluster against the project's pins, once per command. The default value
/// checks nothing, which suits the commands that only read.
#[derive(Debug, Default)]
pub struct PinCheck {
    is_due: AtomicBool,
}

impl PinCheck {
    pub fn required() -> Self {
        Self { is_due: AtomicBool::new(true) }
    }

    fn applies(&self, kubeconfig: &KubeconfigArgs) -> Result<bool> {
        Ok(self.is_due.load(Ordering::Relaxed) && !kubeconfig.is_local()?)
    }

    /// Fails if the file pins the project to other clusters.
    pub async fn check(&self, kubeconfig: &KubeconfigArgs, file: &Loaded) -> Result<()> {
        if self.applies(kubeconfig)?
            && let Some(pins) = read(&file.document)?
        {
            let source = format!("the Compose file's {KEY}");
            safeguards::check_pins(kubeconfig, &pins, &source).await?;
        }
        self.is_due.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`Self::check`], for a command that may not need the Compose file. Such a command also
    /// works with a file that cannot be loaded, unless that file has pins.
    pub async fn check_files(
        &self,
        kubeconfig: &KubeconfigArgs,
        cluster: &Cluster,
        input: &Input,
    ) -> Result<()> {
        if !self.applies(kubeconfig)? {
            return Ok(());
        }
        match secrets::load_names(cluster, input).await {
            Ok(file) => self.check(kubeconfig, &file).await,
            Err(error) if mentions_key(input.options()) => Err(error.context(format!(
                "nothing was changed, because the Compose file has {KEY} and cannot be loaded"
            ))),
            Err(_) => Ok(()),
        }
    }
}

fn mentions_key(options: &Options) -> bool {
    let paths = load::paths(options).unwrap_or_else(|_| options.files.clone());
    // A pipe cannot be read a second time.
    let mut texts = paths.iter().filter(|it| it.is_file()).flat_map(std::fs::read);
    texts.any(|text| String::from_utf8_lossy(&text).contains(KEY))
}

/// Returns `None` if the project is not pinned.
fn read(document: &Value) -> Result<Option<Vec<Pin>>> {
    let Some(value) = document.get(KEY) else {
        return Ok(None);
    };
    let Some(clusters) = value.as_object().filter(|it| !it.is_empty()) else {
        bail!(
            "{KEY}: expected the names of clusters with their IDs, such as `production: \
             \"3f9c2a1b5d7e9f01\"`. `kontiki contexts` shows the IDs."
        );
    };
    let pin = |(name, id): (&String, &Value)| {
        // YAML reads some IDs as numbers, which loses digits.
        let id = id.as_str().with_context(|| {
            format!(
                "{KEY}.{name}: expected the cluster's ID in quotes. `kontiki contexts` shows it."
            )
        })?;
        anyhow::Ok(Pin::new(Some(name), id))
    };
    clusters.iter().map(pin).collect::<Result<_>>().map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::loaded;

    fn pins(top: &str) -> Result<Option<Vec<Pin>>> {
        read(&loaded(&format!("{top}\nservices: {{web: {{image: a}}}}")).document)
    }

    #[test]
    fn ids_may_come_from_variables() {
        assert_eq!(pins("").unwrap(), None);
        let found = pins("x-clusters: {production: '0123', staging: $TOKEN}").unwrap().unwrap();
        let expected = [Pin::new(Some("production"), "0123"), Pin::new(Some("staging"), "canary")];
        assert_eq!(found, expected);
    }

    #[test]
    fn malformed_pins_are_an_error_and_never_ignored() {
        for value in ["", "{}", "[a]", "production"] {
            let error = pins(&format!("x-clusters: {value}")).unwrap_err().to_string();
            assert!(error.starts_with("x-clusters: expected the names"), "{value}: {error}");
        }
        for id in ["1234567890123456", "1234567890123e12", ""] {
            let error = pins(&format!("x-clusters:\n  production: {id}")).unwrap_err().to_string();
            assert!(error.starts_with("x-clusters.production: expected"), "{id}: {error}");
        }
    }
}
