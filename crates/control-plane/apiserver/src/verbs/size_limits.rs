//! Applies the limits of `kontiki_apimachinery::size` to the object of a write.
//!
//! A stored object can exceed these limits, for example if its definition gained defaults later.
//! Clients must still be able to remove its finalizers, so each check looks at the stored object
//! before it rejects a write.

use kontiki_apimachinery::size::{MAX_ITEM_COST, TooLarge};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use crate::request::Target;
use crate::server::ApiServer;
use crate::versions;

impl ApiServer {
    /// Rejects an object of `kind` whose lists have too many items, unless the stored target has as
    /// many. Call this before the object is decoded.
    pub(crate) fn check_item_count(
        &self,
        target: &Target,
        kind: &Kind,
        object: &Value,
    ) -> Result<(), Status> {
        let cost = kind.item_cost(object);
        let is_stored = || {
            self.find(target)
                .is_some_and(|stored| cost <= kind.item_cost(&versions::read(kind, &stored)))
        };
        if cost <= MAX_ITEM_COST || is_stored() {
            return Ok(());
        }
        let percent = cost.saturating_mul(100).div_ceil(MAX_ITEM_COST);
        let message = format!(
            "the lists of this {} have too many items ({percent}% of the limit)",
            kind.kind()
        );
        Err(TooLarge(message).into())
    }

    /// Fills in the defaults of `kind`. Rejects an object that they make too large, unless the
    /// target is being deleted.
    pub(crate) fn apply_defaults(
        &self,
        target: &Target,
        kind: &Kind,
        object: &mut Value,
    ) -> Result<(), Status> {
        match kind.try_default(object) {
            Err(_) if self.find(target).is_some_and(|stored| stored.header.deleting) => Ok(()),
            result => Ok(result?),
        }
    }
}
