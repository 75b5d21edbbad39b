//! Predicts what applying manifests would do, without changing anything: which objects would
//! change, where new pods would be scheduled, which pods they would preempt, and what a quota would
//! refuse.
//!
//! ```text
//! manifests ─▶ dry runs ─▶ differences ─▶ new pods ─▶ admission ─▶ quotas ─▶ scheduler
//! ```

mod admission;
mod changes;
mod forecast;
mod lines;
mod pods;
mod preceding;

use anyhow::Result;
pub use changes::{Action, Change};
pub use forecast::{Forecast, Placement};
use kontiki_base::retry::Policy;
use kontiki_client::manifests::Index;
use kontiki_client::objects::ObjectClient;
pub use lines::line_diff;
use serde_json::{Value, json};

use self::preceding::PrecedingChanges;
use crate::apply::target;

/// Attempts to plan an object that others keep writing.
const MAX_ATTEMPTS: u32 = 5;

/// The changes to objects. [`Forecast`] adds their effect on pods.
pub struct Plan {
    /// Identifies the state that the plan is based on. An apply can require that this state is
    /// unchanged.
    pub index: String,
    pub changes: Vec<Change>,
}

impl Plan {
    /// `namespace` is for objects that do not specify one.
    pub async fn new(objects: &ObjectClient, manifests: &[Value], namespace: &str) -> Result<Self> {
        let mut index = Index::default();
        let mut changes = Vec::new();
        for target in target::resolve(objects, manifests, namespace) {
            let mut attempts = Policy::attempts(MAX_ATTEMPTS).start();
            attempts.next().await;
            let mut change = Change::plan(objects, &target, PrecedingChanges(&changes)).await?;
            while change.has_concurrent_write() && attempts.next().await {
                change = Change::plan(objects, &target, PrecedingChanges(&changes)).await?;
            }
            target.add_to(&mut index, change.old.as_ref());
            changes.push(change);
        }
        let index = index.text();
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
