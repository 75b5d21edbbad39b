//! `PersistentVolumeClaimResize`: a claim can only grow if it is bound and its class allows it.

use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_kinds::core::persistent_volume_claim::admit_resize;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

pub(super) struct ClaimResize;

impl Plugin for ClaimResize {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const { &[OperationMatcher::update(resources::PERSISTENT_VOLUME_CLAIMS)] }
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        let Some(old) = request.old else {
            return Ok(());
        };
        let class_named = |name: &str| {
            let class =
                request.server.store().snapshot().find(resources::STORAGE_CLASSES, "", name)?;
            class.typed::<Value>().ok()
        };
        admit_resize(new, old, class_named).map_err(|denied| request.forbidden(new, &denied.0))
    }
}
