//! Chooses the IP families of a Service, given the families that the Service requests and the
//! families that the cluster has. This is the part of upstream's `initIPFamilyFields` that depends
//! on the cluster.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_base::status::Status;
use kontiki_kinds::core::service::other_family;
use serde_json::{Value, json};

use super::claims::Allocator;

/// Adds the second family to a dual-stack Service, and rejects families that the cluster does not
/// have.
pub(super) fn resolve(
    new: &mut Value,
    old: Option<&Value>,
    allocator: &Allocator<'_>,
) -> Result<(), Status> {
    let spec = &new["spec"];
    let selector = spec["selector"].as_object();
    if spec["clusterIP"] == "None" && selector.is_none_or(|selector| selector.is_empty()) {
        return Ok(()); // Headless without a selector: the user manages the endpoints.
    }
    // If the cluster gains or loses a family, a Service only changes when its own fields do.
    let fields = ["ipFamilyPolicy", "clusterIPs", "ipFamilies"];
    let is_same =
        old.is_some_and(|old| fields.iter().all(|field| old["spec"][*field] == spec[*field]));
    if is_same && spec["ipFamilyPolicy"] == "PreferDualStack" {
        return Ok(());
    }
    let is_dual_stack = allocator.has_family("IPv6");
    let policy = text(&spec["ipFamilyPolicy"]);
    let mut errors = Vec::new();
    if policy == "RequireDualStack" && !is_dual_stack {
        let detail = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid("spec.ipFamilyPolicy", policy, detail));
    }
    for (i, family) in items(&spec["ipFamilies"]).iter().enumerate() {
        if family == "IPv6" && !is_dual_stack {
            let field = format!("spec.ipFamilies[{i}]");
            let detail = "not configured on this cluster";
            errors.push(FieldError::invalid(field, family.clone(), detail));
        }
    }
    if policy == "SingleStack" {
        let rule = "must be RequireDualStack or PreferDualStack when multiple";
        for (field, what) in [("clusterIPs", "cluster IPs"), ("ipFamilies", "IP families")] {
            if items(&spec[field]).len() == 2 {
                let detail = format!("{rule} {what} are specified");
                errors.push(FieldError::invalid("spec.ipFamilyPolicy", policy, detail));
            }
        }
    }
    if !errors.is_empty() {
        return Err(allocator.invalid_fields(&errors));
    }
    let wants_both = is_dual_stack && matches!(policy, "PreferDualStack" | "RequireDualStack");
    if let Some(families) = new["spec"]["ipFamilies"].as_array_mut()
        && let [only] = families.as_slice()
        && wants_both
    {
        let other = other_family(only);
        families.push(json!(other));
    }
    Ok(())
}
