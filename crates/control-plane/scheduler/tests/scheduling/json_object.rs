//! Presents JSON values to the scheduler as API objects.

use std::sync::Arc;

use kontiki_base::resources::ResourceId;
use kontiki_scheduler::Object;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// An object and its resource.
pub struct JsonObject<'a>(pub &'a ResourceId, pub &'a Value);

impl JsonObject<'_> {
    fn text(&self, field: &str) -> &str {
        self.1["metadata"][field].as_str().unwrap_or_default()
    }
}

impl Object for JsonObject<'_> {
    fn resource(&self) -> &ResourceId {
        self.0
    }
    fn namespace(&self) -> &str {
        self.text("namespace")
    }
    fn name(&self) -> &str {
        self.text("name")
    }
    fn uid(&self) -> &str {
        self.text("uid")
    }
    fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        T::deserialize(self.1).ok().map(Arc::new)
    }
}
