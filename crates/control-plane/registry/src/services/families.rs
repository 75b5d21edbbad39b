//! Chooses the IP families of a Service from those that it requests and those that the cluster has (the part of upstream's
//! `initIPFamilyFields` that depends on the cluster).

use kontiki_apimachinery::field_error::FieldError;
use kontiki_base::status::Status;
use kontiki_kinds::core::service::other_family;
use serde_json::{Value, json};

use super::claims::Pool;

/// Adds the second family where the Service wants both, and refuses what the cluster does not have.
pub(super) fn settle(new: &mut Value, old: Option<&Value>, pool: &Pool<'_>) -> Result<(), Status> {
    let spec = &new["spec"];
    let selector = spec["selector"].as_object();
    if spec["clusterIP"] == "None" && selector.is_none_or(|selector| selector.is_empty()) {
        return Ok(()); // whoever keeps its endpoints knows
    }
    // A cluster that gained or lost a family changes no Service that did not ask for that.
    let fields = ["ipFamilyPolicy", "clusterIPs", "ipFamilies"];
    let is_same = old.is_some_and(|old| fields.iter().all(|it| old["spec"][*it] == spec[*it]));
    if is_same && spec["ipFamilyPolicy"] == "PreferDualStack" {
        return Ok(());
    }
    let has_both = pool.has_family("IPv6");
    let policy = spec["ipFamilyPolicy"].as_str().unwrap_or_default();
    let mut errors = Vec::new();
    if policy == "RequireDualStack" && !has_both {
        let detail = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid("spec.ipFamilyPolicy", policy, detail));
    }
    let families = spec["ipFamilies"].as_array();
    for (i, family) in families.into_iter().flatten().enumerate() {
        if family == "IPv6" && !has_both {
            let field = format!("spec.ipFamilies[{i}]");
            let detail = "not configured on this cluster";
            errors.push(FieldError::invalid(field, family.clone(), detail));
        }
    }
    if policy == "SingleStack" {
        let rule = "must be RequireDualStack or PreferDualStack when multiple";
        for (field, what) in [("clusterIPs", "cluster IPs"), ("ipFamilies", "IP families")] {
            if spec[field].as_array().is_some_and(|list| list.len() == 2) {
                let detail = format!("{rule} {what} are specified");
                errors.push(FieldError::invalid("spec.ipFamilyPolicy", policy, detail));
            }
        }
    }
    if !errors.is_empty() {
        return Err(pool.refuse(&errors));
    }
    let wants_both = has_both && matches!(policy, "PreferDualStack" | "RequireDualStack");
    if let Some(families) = new["spec"]["ipFamilies"].as_array_mut()
        && let [only] = families.as_slice()
        && wants_both
    {
        let other = other_family(only);
        families.push(json!(other));
    }
    Ok(())
}
