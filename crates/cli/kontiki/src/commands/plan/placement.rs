//! Runs the scheduler on a cluster that is read through its API. So client commands can predict where pods are scheduled, with
//! the rights of the user and against any Kubernetes API server.

use std::sync::Arc;

use anyhow::Result;
use kontiki_scheduler::{Object, RESOURCES, Scheduler};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::objects::Objects;

/// An object that the API answered.
struct Answered<'a> {
    resource: &'a str,
    object: &'a Value,
}

impl Answered<'_> {
    fn metadata(&self, field: &str) -> &str {
        self.object["metadata"][field].as_str().unwrap_or_default()
    }
}

impl Object for Answered<'_> {
    fn resource(&self) -> &str {
        self.resource
    }

    fn namespace(&self) -> &str {
        self.metadata("namespace")
    }

    fn name(&self) -> &str {
        self.metadata("name")
    }

    fn uid(&self) -> &str {
        self.metadata("uid")
    }

    fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        T::deserialize(self.object).ok().map(Arc::new)
    }
}

/// A scheduler that knows all objects that this user may list. He must have access to nodes and pods; if other kinds are not
/// accessible, a warning is printed to standard error.
pub async fn scheduler(objects: &mut Objects) -> Result<Scheduler> {
    let mut scheduler = Scheduler::default();
    for resource in RESOURCES {
        let listed = list(objects, resource, |object| {
            observe(&mut scheduler, resource, object);
        });
        match listed.await {
            Err(error) if matches!(resource, "nodes" | "pods") => {
                return Err(error.context(format!("where pods go is not known without {resource}")));
            }
            Err(error) => eprintln!("note: {resource} are not looked at: {error:#}"),
            Ok(()) => {}
        }
    }
    Ok(scheduler)
}

/// Informs a scheduler of an object.
pub fn observe(scheduler: &mut Scheduler, resource: &str, object: &Value) {
    scheduler.observe(&Answered { resource, object }, true, 0);
}

/// Shows all objects of a resource, page by page.
pub async fn list(objects: &mut Objects, resource: &str, show: impl FnMut(&Value)) -> Result<()> {
    let path = objects.called(resource)?.path("", "");
    objects.list(&path, show).await
}
