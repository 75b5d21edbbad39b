//! `StorageObjectInUseProtection`: adds a finalizer to new claims, volumes and attributes classes,
//! which prevents their removal while they are in use. A controller removes it (`protection` in
//! `kontiki-controllers`).

use kontiki_apimachinery::meta::add_finalizer;
use kontiki_apimachinery::volumes::{
    PV_PROTECTION_FINALIZER, PVC_PROTECTION_FINALIZER, VAC_PROTECTION_FINALIZER,
};
use kontiki_base::resources;
use kontiki_base::status::Status;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

pub(super) struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::create(resources::PERSISTENT_VOLUME_CLAIMS),
                OperationMatcher::create(resources::PERSISTENT_VOLUMES),
                OperationMatcher::create(resources::VOLUME_ATTRIBUTES_CLASSES),
            ]
        }
    }

    fn mutate_sync(&self, request: &Request<'_>, new: &mut Value) -> Result<(), Status> {
        let finalizer = match request.target.kind.resource() {
            resources::PERSISTENT_VOLUME_CLAIMS => PVC_PROTECTION_FINALIZER,
            resources::PERSISTENT_VOLUMES => PV_PROTECTION_FINALIZER,
            _ => VAC_PROTECTION_FINALIZER,
        };
        add_finalizer(new, finalizer);
        Ok(())
    }
}
