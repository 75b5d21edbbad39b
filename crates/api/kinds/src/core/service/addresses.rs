//! Validation of a Service's cluster IPs and IP families.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServiceSpec;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty};
use serde_json::Value;

use crate::addresses::validate_ip;
use crate::validation::{SPEC, decode_new};

/// Validates `clusterIP`, `clusterIPs`, `ipFamilies` and `ipFamilyPolicy`.
pub fn validate(service: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if let Some(spec) = decode_new(&mut errors, service, old, "/spec") {
        validate_spec(&mut errors, &spec);
    }
    errors.0
}

fn validate_spec(errors: &mut Errors, spec: &ServiceSpec) {
    if spec.type_.or_empty() == "ExternalName" {
        return;
    }
    let path = SPEC.child("clusterIPs");
    let cluster_ip = spec.cluster_ip.or_empty();
    let ips = spec.cluster_ips.or_empty();
    match (cluster_ip, ips) {
        ("", []) => {}
        ("", ips) => {
            errors.invalid(path, ips, "must be empty when `clusterIP` is not specified");
        }
        (_, []) => errors.required(path, ""),
        (cluster_ip, ips) if ips[0] != cluster_ip => {
            errors.invalid(path, ips, "first value must match `clusterIP`");
        }
        _ => {}
    }
    let families_path = SPEC.child("ipFamilies");
    let families = spec.ip_families.or_empty();
    let mut seen = BTreeSet::new();
    for (i, family) in families.iter().enumerate() {
        errors.one_of_if_set(families_path.index(i), Some(family), &["IPv4", "IPv6"]);
        if !seen.insert(family) {
            errors.duplicate(families_path.index(i), family.as_str());
        }
    }
    let policy_path = SPEC.child("ipFamilyPolicy");
    let policies = &["PreferDualStack", "RequireDualStack", "SingleStack"];
    errors.one_of_if_set(policy_path, spec.ip_family_policy.as_deref(), policies);
    let error_count = errors.0.len();
    for (i, address) in ips.iter().enumerate() {
        if i == 0 && address == "None" {
            if ips.len() > 1 {
                errors.invalid(path, ips, "'None' must be the first and only value");
            }
        } else {
            validate_ip(errors, path.index(i), address);
        }
    }
    if ips.len() > 2 {
        errors.invalid(path, ips, "may only hold up to 2 values");
    }
    if errors.0.len() == error_count {
        validate_ips_match_families(errors, ips, families);
    }
}

/// Cluster IPs must match `ipFamilies`, with at most one per family.
fn validate_ips_match_families(errors: &mut Errors, ips: &[String], families: &[String]) {
    let is_v6 = |address: &String| matches!(address.parse(), Ok(IpAddr::V6(_)));
    let path = SPEC.child("clusterIPs");
    if let [one, other] = ips
        && is_v6(one) == is_v6(other)
    {
        let detail = "may specify no more than one IP for each IP family";
        errors.invalid(path, ips, detail);
    }
    for (i, (address, family)) in ips.iter().zip(families).enumerate() {
        let other = if is_v6(address) { "IPv4" } else { "IPv6" };
        if address != "None" && family == other {
            let detail = format!("expected an {family} value as indicated by `ipFamilies[{i}]`");
            errors.invalid(path.index(i), address.as_str(), detail);
        }
    }
}
