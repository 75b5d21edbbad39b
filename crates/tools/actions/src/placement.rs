//! Runs the scheduler on a cluster that is read through its API. So clients can predict where pods
//! are scheduled, with the rights of the user and against any Kubernetes API server.

use std::sync::Arc;

use anyhow::Result;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{NODES, PODS, ResourceId};
use kontiki_client::objects::ObjectClient;
use kontiki_scheduler::{Object, Scheduler, WATCHED_RESOURCES};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Adapts an object from the API to the scheduler's input.
struct ListedObject<'a> {
    resource: &'a ResourceId,
    object: &'a Value,
}

impl Object for ListedObject<'_> {
    fn resource(&self) -> &ResourceId {
        self.resource
    }

    fn namespace(&self) -> &str {
        Meta::new(self.object).namespace()
    }

    fn name(&self) -> &str {
        Meta::new(self.object).name()
    }

    fn uid(&self) -> &str {
        Meta::new(self.object).uid()
    }

    fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        kontiki_base::json::from_value(self.object).ok().map(Arc::new)
    }
}

/// A scheduler that knows all objects that the user may list. Nodes and pods are required; other
/// inaccessible resources only cause a note.
pub async fn scheduler(objects: &ObjectClient, notes: &mut Vec<String>) -> Result<Scheduler> {
    let mut scheduler = Scheduler::default();
    for resource in WATCHED_RESOURCES {
        let listed = list(objects, resource, |object| {
            observe(&mut scheduler, resource, object);
        });
        match listed.await {
            Err(error) if matches!(resource, NODES | PODS) => {
                return Err(error.context(format!(
                    "failed to list {resource}, which are needed to predict scheduling"
                )));
            }
            Err(error) => notes.push(format!("ignoring {resource}: {error:#}")),
            Ok(()) => {}
        }
    }
    Ok(scheduler)
}

/// Informs a scheduler of an object.
pub fn observe(scheduler: &mut Scheduler, resource: &ResourceId, object: &Value) {
    scheduler.observe(&ListedObject { resource, object }, true, 0);
}

/// Visits all objects of a resource, in all namespaces.
pub async fn list(
    objects: &ObjectClient,
    resource: &ResourceId,
    visit: impl FnMut(&Value),
) -> Result<()> {
    let path = objects.resource_named(resource)?.path("", "");
    objects.list(&path, visit).await
}
