//! `StorageObjectInUseProtection`: adds a finalizer to new claims, volumes and attributes classes, which prevents their removal
//! while they are in use. A controller removes it (`protection` in `kontiki-controllers`).

use futures::future::BoxFuture;
use kontiki_apimachinery::meta::add_finalizer;
use kontiki_apimachinery::volumes::{ATTRIBUTES_CLASS_IN_USE, CLAIM_IN_USE, VOLUME_IN_USE};
use kontiki_base::status::Status;
use serde_json::Value;

use super::{Effects, On, Plugin, Request};

pub(super) struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn on(&self) -> &'static [On] {
        const {
            &[
                On::create("persistentvolumeclaims"),
                On::create("persistentvolumes"),
                On::create("volumeattributesclasses.storage.k8s.io"),
            ]
        }
    }

    fn mutate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: &'a mut Value,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let finalizer = match &**request.target.kind.resource() {
            "persistentvolumeclaims" => CLAIM_IN_USE,
            "persistentvolumes" => VOLUME_IN_USE,
            _ => ATTRIBUTES_CLASS_IN_USE,
        };
        add_finalizer(new, finalizer);
        Box::pin(std::future::ready(Ok(())))
    }
}
