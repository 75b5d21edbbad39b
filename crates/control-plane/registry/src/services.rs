//! ClusterIPs and NodePorts of Services.
//!
//! An address is taken by creating its claim object in the transaction that writes the Service, and given back in
//! the one that no longer needs it: there is no allocator to repair. Claims are never served to clients.

mod claims;
mod families;
mod fields;
mod networks;

use claims::Pool;
use fields::Needs;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::Op;
pub use networks::ServiceRanges;
use serde_json::Value;

use crate::registry::Registry;

/// Fills in the addresses that a Service needs, and says which claims that takes and gives back.
pub(crate) fn allocate(
    registry: &Registry,
    kind: &Kind,
    old: Option<&Value>,
    new: &mut Value,
) -> Result<Vec<Op>, Status> {
    if !is_service(kind) || !new["spec"].is_object() {
        return Ok(Vec::new());
    }
    let before = old.map(Needs::of).unwrap_or_default();
    let mut pool = Pool::new(registry, kind, new);
    if !registry.validates {
        return Ok(pool.into_claims(&before, &Needs::of(new)));
    }
    if let Some(old) = old {
        fields::carry_over(new, old);
    }
    if fields::wants_ip(new) {
        families::settle(new, old, &pool)?;
    }
    fields::fill(new, &before, &mut pool)?;
    let after = Needs::of(new);
    Ok(pool.into_claims(&before, &after))
}

/// Gives back all that a Service had claimed.
pub(crate) fn release_all(registry: &Registry, kind: &Kind, old: &Value) -> Vec<Op> {
    if !is_service(kind) {
        return Vec::new();
    }
    let pool = Pool::new(registry, kind, old);
    pool.into_claims(&Needs::of(old), &Needs::default())
}

/// Whether objects of a kind need addresses.
pub fn is_service(kind: &Kind) -> bool {
    kind.kind() == "Service" && kind.group().is_empty()
}
