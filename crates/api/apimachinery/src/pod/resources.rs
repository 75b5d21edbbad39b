//! Validation of resource names, amounts and requirements.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ResourceClaim, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;

use crate::field_error::FieldError;
use crate::field_path::{Errors, OrEmpty, Path};
use crate::names;
use crate::quantity::Quantity;

type Amounts = BTreeMap<String, RawQuantity>;

/// Prefix of huge page resources; the page size follows it.
const HUGEPAGES: &str = "hugepages-";
/// The number of the pod's claims that are listed in the error for an unknown one.
const MAX_LISTED_CLAIMS: usize = 16;
/// Maximum length of a claim name, which is a DNS label.
const MAX_CLAIM_NAME_BYTES: usize = 63;

/// Checks the requirements of a container. `claims` are the names of its pod's resource claims.
pub fn validate(
    errors: &mut Errors,
    path: &Path<'_>,
    requirements: &ResourceRequirements,
    claims: &BTreeSet<&str>,
) {
    validate_lists(errors, path, requirements, validate_container_name);
    validate_claims(errors, &path.child("claims"), requirements.claims.or_empty(), claims);
}

/// Validates requests and limits; `name_rule` validates their names.
pub fn validate_lists(
    errors: &mut Errors,
    path: &Path<'_>,
    requirements: &ResourceRequirements,
    name_rule: fn(&mut Errors, Path<'_>, &str),
) {
    let none = Amounts::new();
    let limits = requirements.limits.as_ref().unwrap_or(&none);
    let requests = requirements.requests.as_ref().unwrap_or(&none);
    let limits_path = path.child("limits");
    let requests_path = path.child("requests");
    for (name, amount) in limits {
        name_rule(errors, limits_path.key(name), name);
        self::validate_amount(errors, limits_path.key(name), name, amount);
        validate_hugepages(errors, limits_path.key(name), name, amount);
    }
    for (name, amount) in requests {
        name_rule(errors, requests_path.key(name), name);
        self::validate_amount(errors, requests_path.key(name), name, amount);
        validate_hugepages(errors, requests_path.key(name), name, amount);
        validate_request_within_limit(
            errors,
            requests_path,
            limits_path,
            (name, amount),
            limits.get(name),
        );
    }
    let mut names = limits.keys().chain(requests.keys());
    if names.clone().any(|name| is_hugepages(name))
        && !names.any(|name| matches!(name.as_str(), "cpu" | "memory"))
    {
        errors.forbidden(*path, "HugePages require cpu or memory");
    }
}

/// Checks that an amount of huge pages is a multiple of the page size in the resource name.
fn validate_hugepages(errors: &mut Errors, path: Path<'_>, name: &str, amount: &RawQuantity) {
    let Some(size) = name.strip_prefix(HUGEPAGES) else {
        return;
    };
    let Some(amount) = parse(amount) else { return };
    let size = size.parse::<Quantity>().ok().filter(|size| size.sign() > 0 && size.is_integer());
    if size.is_none_or(|size| amount.value() % size.value() != 0) {
        let detail = format!("{amount} is not positive integer multiple of {name}");
        errors.invalid(path, amount.to_string(), detail);
    }
}

/// Validates a resource name, and returns whether it is a well-formed qualified name.
pub fn validate_name(errors: &mut Errors, path: Path<'_>, name: &str) -> bool {
    let malformed = names::qualified_name(name);
    if !malformed.is_empty() {
        errors.invalid_each(path, name, malformed);
        return false;
    }
    if !name.contains('/') && !is_standard(name) {
        let detail = "must be a standard resource type or fully qualified";
        errors.invalid(path, name, detail);
    }
    true
}

/// Validates the name of a resource that a container requests.
pub fn validate_container_name(errors: &mut Errors, path: Path<'_>, name: &str) {
    self::validate_name(errors, path, name);
    if !name.contains('/') {
        if !matches!(name, "cpu" | "memory" | "ephemeral-storage") && !is_hugepages(name) {
            errors.invalid(path, name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

/// Checks that an amount is not negative, and is an integer if the resource is counted or extended.
pub fn validate_amount(errors: &mut Errors, path: Path<'_>, name: &str, amount: &RawQuantity) {
    let Some(value) = parse(amount) else { return };
    if value.sign() < 0 {
        let detail = "must be greater than or equal to 0";
        errors.invalid(path, value.to_string(), detail);
    }
    if (is_object_count(name) || is_extended(name)) && !value.is_integer() {
        errors.invalid(path, value.to_string(), "must be an integer");
    }
}

/// Whether a resource is a number of objects.
pub fn is_object_count(name: &str) -> bool {
    matches!(
        name,
        "pods"
            | "resourcequotas"
            | "services"
            | "replicationcontrollers"
            | "secrets"
            | "configmaps"
            | "persistentvolumeclaims"
            | "services.nodeports"
            | "services.loadbalancers"
    )
}

fn validate_request_within_limit(
    errors: &mut Errors,
    requests_path: Path<'_>,
    limits_path: Path<'_>,
    (name, request): (&str, &RawQuantity),
    limit: Option<&RawQuantity>,
) {
    let overcommit = may_overcommit(name);
    let Some(limit) = limit else {
        if !overcommit {
            let detail = "Limit must be set for non overcommitable resources";
            errors.required(limits_path, detail);
        }
        return;
    };
    let (Some(request), Some(limit)) = (parse(request), parse(limit)) else {
        return;
    };
    let rule = if !overcommit && request != limit {
        "equal to"
    } else if request > limit {
        "less than or equal to"
    } else {
        return;
    };
    let detail = format!("must be {rule} {name} limit of {limit}");
    errors.invalid(requests_path, request.to_string(), detail);
}

fn validate_claims(
    errors: &mut Errors,
    path: &Path<'_>,
    claims: &[ResourceClaim],
    pod_claims: &BTreeSet<&str>,
) {
    let mut seen = BTreeSet::new();
    for (path, claim) in path.items(claims) {
        if claim.name.is_empty() {
            errors.required(path, "");
            continue;
        }
        let request = claim.request.or_empty();
        errors.check_if_set(path.child("request"), request, names::dns1123_label);
        // An entry without a request covers all requests of the claim.
        let has_whole = seen.contains(&(claim.name.as_str(), ""));
        let mut parts = seen.range((claim.name.as_str(), "")..);
        let has_part = parts.next().is_some_and(|(name, _)| *name == claim.name);
        if has_whole || (request.is_empty() && has_part) {
            errors.duplicate(path, claim.name.as_str());
        } else if !seen.insert((claim.name.as_str(), request)) {
            errors.duplicate(path, format!("{}/{request}", claim.name));
        }
        if !pod_claims.contains(claim.name.as_str()) {
            let all = if pod_claims.is_empty() {
                " which is empty".to_owned()
            } else {
                let names: Vec<&str> = pod_claims
                    .iter()
                    .take(MAX_LISTED_CLAIMS)
                    .copied()
                    .filter(|name| name.len() <= MAX_CLAIM_NAME_BYTES)
                    .collect();
                format!(": {}", names.join(", "))
            };
            let mut error = FieldError::not_found(path.to_string(), claim.name.as_str());
            error.detail = format!("must be one of the names in pod.spec.resourceClaims{all}");
            errors.push(error);
        }
    }
}

/// Parses an amount. The schema check has already rejected malformed ones.
pub fn parse(amount: &RawQuantity) -> Option<Quantity> {
    amount.0.parse().ok()
}

/// Whether requests for a resource may stay below its limit.
pub fn may_overcommit(name: &str) -> bool {
    is_native(name) && !is_hugepages(name)
}

pub fn is_hugepages(name: &str) -> bool {
    name.starts_with(HUGEPAGES)
}

fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Upstream's `IsExtendedResourceName`. The name must also be valid with the prefix that quotas
/// give it.
pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::qualified_name(&format!("requests.{name}")).is_empty()
}

fn is_standard(name: &str) -> bool {
    const STANDARD: &[&str] = &[
        "cpu",
        "memory",
        "ephemeral-storage",
        "storage",
        "pods",
        "requests.cpu",
        "requests.memory",
        "requests.storage",
        "requests.ephemeral-storage",
        "limits.cpu",
        "limits.memory",
        "limits.ephemeral-storage",
        "resourcequotas",
        "services",
        "replicationcontrollers",
        "secrets",
        "configmaps",
        "persistentvolumeclaims",
        "services.nodeports",
        "services.loadbalancers",
    ];
    STANDARD.contains(&name) || is_hugepages(name) || name.starts_with("requests.hugepages-")
}
