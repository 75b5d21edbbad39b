//! Defaults for match rules, a policy's match constraints, and webhooks.

use kontiki_apimachinery::json::{Fields, child_mut, default_if_null, ensure_object, items_mut};
use serde_json::Value;

const TIMEOUT_SECONDS: i64 = 10;
const HTTPS_PORT: i64 = 443;

/// Sets the defaults of each rule in the field `list`.
pub fn default_rules(parent: &mut Fields, list: &str) {
    for rule in items_mut(parent, list) {
        default_if_null(rule, "scope", "*");
    }
}

fn default_selectors(parent: &mut Fields) {
    default_if_null(parent, "matchPolicy", "Equivalent");
    for selector in ["namespaceSelector", "objectSelector"] {
        ensure_object(parent, selector);
    }
}

/// Sets the defaults of a policy's `matchConstraints` or a binding's `matchResources`.
pub fn default_match_resources(parent: &mut Fields, field: &str) {
    if let Some(resources) = child_mut(parent, field) {
        default_selectors(resources);
        for list in ["resourceRules", "excludeResourceRules"] {
            default_rules(resources, list);
        }
    }
}

/// Sets the defaults that mutating and validating webhooks share.
pub fn default_webhook(webhook: &mut Fields) {
    default_if_null(webhook, "failurePolicy", "Fail");
    default_selectors(webhook);
    default_if_null(webhook, "timeoutSeconds", TIMEOUT_SECONDS);
    let config = child_mut(webhook, "clientConfig");
    if let Some(service) = config.and_then(|config| child_mut(config, "service")) {
        default_if_null(service, "port", HTTPS_PORT);
    }
    default_rules(webhook, "rules");
}

pub fn webhooks_mut(configuration: &mut Value) -> impl Iterator<Item = &mut Fields> {
    configuration.as_object_mut().into_iter().flat_map(|fields| items_mut(fields, "webhooks"))
}
