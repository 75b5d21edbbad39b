//! Chooses between the OIDC providers of the cluster settings and those of the replica's file. The
//! cluster settings take precedence.

use std::sync::Arc;

use anyhow::Result;
use kontiki_apiserver::authn::OidcIssuers;
use parking_lot::Mutex;
use serde_json::Value;

/// The accepted OIDC issuers, and the two configurations that they can come from.
#[derive(Default)]
pub struct OidcSources {
    pub issuers: Arc<OidcIssuers>,
    configurations: Mutex<Configurations>,
}

/// The two configurations. Both have been validated.
#[derive(Default)]
struct Configurations {
    stored: Option<Value>,
    file: Option<Value>,
}

impl OidcSources {
    /// The last valid content of the replica's file.
    pub fn file(&self) -> Option<Value> {
        self.configurations.lock().file.clone()
    }

    /// Sets the content of the replica's file, unless it is invalid.
    pub fn set_file(&self, configuration: Value) -> Result<()> {
        let mut configurations = self.configurations.lock();
        match configurations.stored {
            Some(_) => OidcIssuers::validate(configuration.clone())?,
            None => self.issuers.load(configuration.clone())?,
        }
        configurations.file = Some(configuration);
        Ok(())
    }

    /// Sets or removes the cluster's configuration, which the caller has validated.
    pub fn set_stored(&self, configuration: Option<Value>) {
        let mut configurations = self.configurations.lock();
        if configurations.stored == configuration {
            return;
        }
        configurations.stored = configuration;
        match configurations.stored.as_ref().or(configurations.file.as_ref()) {
            Some(configuration) => {
                if let Err(error) = self.issuers.load(configuration.clone()) {
                    tracing::error!(%error, "failed to apply authentication-config");
                }
            }
            None => self.issuers.clear(),
        }
    }
}
