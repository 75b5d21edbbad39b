//! Defaults for match rules, a policy's match constraints, and webhooks.

use kontiki_apimachinery::json::{Fields, child, each, ensure, or_pointer};
use serde_json::Value;

const TIMEOUT_SECONDS: i64 = 10;
const HTTPS_PORT: i64 = 443;

/// Sets the defaults of each rule in the field `list`.
pub fn default_rules(parent: &mut Fields, list: &str) {
    for rule in each(parent, list) {
        or_pointer(rule, "scope", "*");
    }
}

fn default_selectors(parent: &mut Fields) {
    or_pointer(parent, "matchPolicy", "Equivalent");
    for selector in ["namespaceSelector", "objectSelector"] {
        ensure(parent, selector);
    }
}

/// Sets the defaults of a policy's `matchConstraints` or a binding's `matchResources`.
pub fn default_match_resources(parent: &mut Fields, field: &str) {
    if let Some(resources) = child(parent, field) {
        default_selectors(resources);
        for list in ["resourceRules", "excludeResourceRules"] {
            default_rules(resources, list);
        }
    }
}

/// Sets the defaults that mutating and validating webhooks share.
pub fn default_webhook(webhook: &mut Fields) {
    or_pointer(webhook, "failurePolicy", "Fail");
    default_selectors(webhook);
    or_pointer(webhook, "timeoutSeconds", TIMEOUT_SECONDS);
    let config = child(webhook, "clientConfig");
    if let Some(service) = config.and_then(|config| child(config, "service")) {
        or_pointer(service, "port", HTTPS_PORT);
    }
    default_rules(webhook, "rules");
}

pub fn webhooks_mut(configuration: &mut Value) -> impl Iterator<Item = &mut Fields> {
    let fields = configuration.as_object_mut();
    fields
        .into_iter()
        .flat_map(|fields| each(fields, "webhooks"))
}
