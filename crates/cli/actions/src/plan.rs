//! What applying manifests would change, where new pods would be scheduled, which pods they would preempt, and what a quota would
//! refuse. It changes nothing.
//!
//! ```text
//! manifests ─▶ server-side dry run ─▶ differences ─▶ new pods ─▶ quotas ─▶ scheduler
//! ```

mod changes;
mod forecast;
mod pods;

use anyhow::Result;
pub use changes::{Action, Change};
pub use forecast::{Forecast, Placement};
use kontiki_client::manifests::Index;
use kontiki_client::objects::ObjectClient;
use serde_json::{Value, json};

/// The changes to objects. [`Forecast`] adds their effect on pods.
pub struct Plan {
    /// The state that the plan is based on, which an apply can insist on.
    pub index: String,
    pub changes: Vec<Change>,
}

impl Plan {
    /// `namespace` is for objects that do not specify one.
    pub async fn new(objects: &ObjectClient, manifests: &[Value], namespace: &str) -> Result<Self> {
        let (index, current) = Index::compute(objects, manifests, namespace).await?;
        let mut changes = Vec::new();
        for (manifest, current) in manifests.iter().zip(current) {
            changes.push(Change::plan(objects, manifest, current, namespace).await?);
        }
        Ok(Self { index, changes })
    }

    /// Whether applying the manifests would change something or fail.
    pub fn has_changes(&self) -> bool {
        self.changes.iter().any(Change::is_change)
    }

    pub fn to_json(&self, forecast: &Forecast) -> Value {
        json!({
            "index": self.index,
            "changes": self.changes.iter().map(Change::to_json).collect::<Vec<_>>(),
            "pods": forecast.placements.iter().map(Placement::to_json).collect::<Vec<_>>(),
            "preempted": forecast.preempted,
            "quota": forecast.rejected,
        })
    }
}
