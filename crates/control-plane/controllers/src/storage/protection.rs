//! Prevents the removal of claims, volumes and attributes classes that are in use, by a finalizer
//! (upstream's `pvc-protection`, `pv-protection` and `volumeattributesclass-protection`
//! controllers). Admission adds it to new objects; the controllers add it to those that lack it,
//! and remove it when the object is no longer used.

mod attributes_classes;
mod claims;
mod volumes;

pub use attributes_classes::AttributesClassProtection;
pub use claims::ClaimProtection;
use kontiki_apimachinery::meta::{Meta, add_finalizer, remove_finalizer};
pub use volumes::VolumeProtection;

use crate::framework::prelude::*;

/// Adds the finalizer to a live object, or removes it from a terminating object that is no longer
/// used.
fn protect(
    plan: &mut Plan,
    object: &Object,
    finalizer: &str,
    is_used: impl FnOnce() -> Result<bool, Error>,
) -> Result<(), Error> {
    let is_held = Meta::new(&object.value()).finalizers().contains(&finalizer);
    if is_held != object.header.deleting || (is_held && is_used()?) {
        return Ok(());
    }
    plan.edit(object, |value| {
        if is_held { remove_finalizer(value, finalizer) } else { add_finalizer(value, finalizer) }
    });
    Ok(())
}
