//! Applies the limits of `kontiki_kinds::size` to the object of a write.
//!
//! A stored object can be beyond these limits: an older version wrote it, or its definition gained defaults later. Clients must
//! still be able to remove its finalizers, so each check looks at the stored object before it refuses.

use kontiki_apimachinery::size::{MAX_ITEM_COST, TooLarge};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use crate::options::Target;
use crate::server::ApiServer;
use crate::versions;

impl ApiServer {
    /// Refuses an object of `kind` whose lists have too many items, unless the stored target has as many. Call this before the
    /// object is decoded.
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
        let why = format!(
            "the lists of this {} have too many items ({percent}% of the limit)",
            kind.kind()
        );
        Err(TooLarge(why).into())
    }

    /// Fills in the defaults of `kind`. Refuses an object that they make too large, unless the target is being deleted.
    pub(crate) fn apply_defaults(
        &self,
        target: &Target,
        kind: &Kind,
        object: &mut Value,
    ) -> Result<(), Status> {
        match kind.try_default(object) {
            Err(_) if self.find(target).is_some_and(|it| it.header.deleting) => Ok(()),
            result => Ok(result?),
        }
    }
}
