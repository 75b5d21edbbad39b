//! Validation of resource requirements, and the arithmetic for defaults and QoS classes.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ResourceClaim, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use crate::field_error::FieldError;
use crate::field_path::{Errors, Given, Path};
use crate::names;
use crate::quantity::Quantity;

type Amounts = BTreeMap<String, Text>;

/// The size of the pages follows.
const HUGEPAGES: &str = "hugepages-";
/// The number of the pod's claims that are listed in the error for an unknown one.
const NAMED: usize = 16;
/// Longest name of a claim: that of a DNS label.
const NAME_BYTES: usize = 63;

/// Checks the requirements of a container. `claims` are the names of its pod's resource claims.
pub fn validate(
    errors: &mut Errors,
    at: &Path<'_>,
    requirements: &ResourceRequirements,
    claims: &BTreeSet<&str>,
) {
    lists(errors, at, requirements, container_name);
    claim_names(
        errors,
        &at.child("claims"),
        requirements.claims.given(),
        claims,
    );
}

/// Validates requests and limits; `name_rule` validates their names.
pub fn lists(
    errors: &mut Errors,
    at: &Path<'_>,
    requirements: &ResourceRequirements,
    name_rule: fn(&mut Errors, Path<'_>, &str),
) {
    let none = Amounts::new();
    let limits = requirements.limits.as_ref().unwrap_or(&none);
    let requests = requirements.requests.as_ref().unwrap_or(&none);
    let (limits_at, requests_at) = (at.child("limits"), at.child("requests"));
    for (name, amount) in limits {
        name_rule(errors, limits_at.key(name), name);
        self::amount(errors, limits_at.key(name), name, amount);
        whole_pages(errors, limits_at.key(name), name, amount);
    }
    for (name, amount) in requests {
        name_rule(errors, requests_at.key(name), name);
        self::amount(errors, requests_at.key(name), name, amount);
        whole_pages(errors, requests_at.key(name), name, amount);
        request_fits(
            errors,
            requests_at,
            limits_at,
            (name, amount),
            limits.get(name),
        );
    }
    let mut names = limits.keys().chain(requests.keys());
    if names.clone().any(|name| is_hugepages(name))
        && !names.any(|name| matches!(name.as_str(), "cpu" | "memory"))
    {
        errors.forbidden(*at, "HugePages require cpu or memory");
    }
}

/// Huge pages are had as wholes of the size that their name tells.
fn whole_pages(errors: &mut Errors, at: Path<'_>, name: &str, amount: &Text) {
    let Some(size) = name.strip_prefix(HUGEPAGES) else {
        return;
    };
    let Some(amount) = parse(amount) else { return };
    let size: Option<Quantity> = size.parse().ok();
    let size = size.filter(|size| size.sign() > 0 && size.is_integer());
    if size.is_none_or(|size| amount.value() % size.value() != 0) {
        let detail = format!("{amount} is not positive integer multiple of {name}");
        errors.invalid(at, amount.to_string(), detail);
    }
}

/// The name of any resource; tells whether it is one.
pub fn name(errors: &mut Errors, at: Path<'_>, name: &str) -> bool {
    let malformed = names::qualified_name(name);
    if !malformed.is_empty() {
        errors.invalid_each(at, name, malformed);
        return false;
    }
    if !name.contains('/') && !is_standard(name) {
        let detail = "must be a standard resource type or fully qualified";
        errors.invalid(at, name, detail);
    }
    true
}

/// The name of a resource that containers ask for.
pub fn container_name(errors: &mut Errors, at: Path<'_>, name: &str) {
    self::name(errors, at, name);
    if !name.contains('/') {
        if !matches!(name, "cpu" | "memory" | "ephemeral-storage") && !is_hugepages(name) {
            errors.invalid(at, name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.invalid(at, name, "doesn't follow extended resource name standard");
    }
}

/// The amount of a resource: not negative, and whole where the resource is counted.
pub fn amount(errors: &mut Errors, at: Path<'_>, name: &str, amount: &Text) {
    let Some(value) = parse(amount) else { return };
    if value.sign() < 0 {
        errors.invalid(at, value.to_string(), "must be greater than or equal to 0");
    }
    if (is_counted(name) || is_extended(name)) && !value.is_integer() {
        errors.invalid(at, value.to_string(), "must be an integer");
    }
}

/// Whether a resource is a number of objects.
pub fn is_counted(name: &str) -> bool {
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

fn request_fits(
    errors: &mut Errors,
    requests_at: Path<'_>,
    limits_at: Path<'_>,
    (name, request): (&str, &Text),
    limit: Option<&Text>,
) {
    let overcommit = may_overcommit(name);
    let Some(limit) = limit else {
        if !overcommit {
            errors.required(
                limits_at,
                "Limit must be set for non overcommitable resources",
            );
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
    errors.invalid(requests_at, request.to_string(), detail);
}

fn claim_names(
    errors: &mut Errors,
    at: &Path<'_>,
    claims: &[ResourceClaim],
    known: &BTreeSet<&str>,
) {
    let mut seen = BTreeSet::new();
    for (i, claim) in claims.iter().enumerate() {
        let at = at.index(i);
        if claim.name.is_empty() {
            errors.required(at, "");
            continue;
        }
        let request = claim.request.given();
        if !request.is_empty() {
            errors.invalid_each(at.child("request"), request, names::dns1123_label(request));
        }
        // The whole claim has each of its requests.
        let has_whole = seen.contains(&(claim.name.as_str(), ""));
        let mut parts = seen.range((claim.name.as_str(), "")..);
        let has_part = parts.next().is_some_and(|(name, _)| *name == claim.name);
        if has_whole || (request.is_empty() && has_part) {
            errors.duplicate(at, claim.name.as_str());
        } else if !seen.insert((claim.name.as_str(), request)) {
            errors.duplicate(at, format!("{}/{request}", claim.name));
        }
        if !known.contains(claim.name.as_str()) {
            let all = if known.is_empty() {
                " which is empty".to_owned()
            } else {
                let names = known.iter().take(NAMED).copied();
                let names: Vec<&str> = names.filter(|name| name.len() <= NAME_BYTES).collect();
                format!(": {}", names.join(", "))
            };
            let mut error = FieldError::not_found(at.to_string(), claim.name.as_str());
            error.detail = format!("must be one of the names in pod.spec.resourceClaims{all}");
            errors.push(error);
        }
    }
}

/// An amount as a number; amounts that are none were refused with the schema.
pub fn parse(amount: &Text) -> Option<Quantity> {
    amount.0.parse().ok()
}

/// Whether requests for a resource may stay below its limit.
pub fn may_overcommit(name: &str) -> bool {
    is_native(name) && !is_hugepages(name)
}

/// Whether a resource is memory in large pages.
pub fn is_hugepages(name: &str) -> bool {
    name.starts_with(HUGEPAGES)
}

fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

fn is_extended(name: &str) -> bool {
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
