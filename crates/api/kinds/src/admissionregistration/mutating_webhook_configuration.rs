//! MutatingWebhookConfiguration. Defaults and validation are in `common`, shared with
//! ValidatingWebhookConfiguration.

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kontiki_apimachinery::json::default_if_null;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use kontiki_scheme::table;
use serde_json::Value;

use crate::admissionregistration::common::{defaults, webhooks};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "mutatingwebhookconfiguration",
    categories: &["api-extensions"],
    namespaced: false,
    columns: COLUMNS,
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks {
        default: |configuration| {
            for webhook in defaults::webhooks_mut(configuration) {
                defaults::default_webhook(webhook);
                default_if_null(webhook, "reinvocationPolicy", "Never");
            }
        },
        validate: webhooks::validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<MutatingWebhookConfiguration>()
});

/// Shared with ValidatingWebhookConfiguration, as is `row`.
pub(crate) const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::integer(
        "Webhooks",
        "Webhooks indicates the number of webhooks registered in this configuration",
    ),
    Column::AGE,
];

pub(crate) fn row(configuration: &Value, _: u64) -> Vec<Value> {
    vec![table::count(configuration, "/webhooks").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    fn configuration() -> Value {
        json!({"webhooks": [{
            "name": "pods.hooks.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"service": {"name": "hook", "namespace": "hooks"}},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}],
        }]})
    }

    #[test]
    fn defaults_match_upstream() {
        let configuration = created(&KIND, &configuration());
        let webhook = &configuration["webhooks"][0];
        for (field, value) in [
            ("failurePolicy", json!("Fail")),
            ("matchPolicy", json!("Equivalent")),
            ("namespaceSelector", json!({})),
            ("objectSelector", json!({})),
            ("timeoutSeconds", json!(10)),
            ("reinvocationPolicy", json!("Never")),
        ] {
            assert_eq!(webhook[field], value, "{field}");
        }
        assert_eq!(webhook["clientConfig"]["service"]["port"], 443);
        assert_eq!(webhook["rules"][0]["scope"], "*");
        assert_eq!(KIND.row(&configuration, 0)[1], 1);
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        check_creates(&KIND, &configuration(), &[
            ("/webhooks/0/name", json!(""), "webhooks[0].name: Required value"),
            ("/webhooks/0/name", json!("example.com"),
             "webhooks[0].name: Invalid value: \"example.com\": should be a domain with at least three segments \
              separated by dots"),
            ("/webhooks/0/rules/0/operations", json!([]), "webhooks[0].rules[0].operations: Required value"),
            ("/webhooks/0/failurePolicy", json!("Shrug"),
             "webhooks[0].failurePolicy: Unsupported value: \"Shrug\": supported values: \"Fail\", \"Ignore\""),
            ("/webhooks/0/sideEffects", Value::Null,
             "webhooks[0].sideEffects: Required value: must specify one of None, NoneOnDryRun"),
            ("/webhooks/0/sideEffects", json!("Some"),
             "webhooks[0].sideEffects: Unsupported value: \"Some\": supported values: \"None\", \"NoneOnDryRun\""),
            ("/webhooks/0/timeoutSeconds", json!(31),
             "webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds"),
            ("/webhooks/0/reinvocationPolicy", json!("Twice"),
             "webhooks[0].reinvocationPolicy: Unsupported value: \"Twice\": supported values: \"IfNeeded\", \
              \"Never\""),
            ("/webhooks/0/matchConditions", json!([{"name": "a", "expression": " "}]),
             "webhooks[0].matchConditions[0].expression: Required value"),
            ("/webhooks/0/admissionReviewVersions", json!([]),
             "webhooks[0].admissionReviewVersions: Required value: must specify one of v1, v1beta1"),
            ("/webhooks/0/admissionReviewVersions", json!(["v2"]),
             "webhooks[0].admissionReviewVersions: Invalid value: [\"v2\"]: must include at least one of v1, \
              v1beta1"),
            ("/webhooks",
             json!([
                 configuration()["webhooks"][0],
                 configuration()["webhooks"][0]
             ]),
             "webhooks[1].name: Duplicate value: \"pods.hooks.example.com\""),
        ]);
    }

    #[test]
    fn update_may_keep_deprecated_side_effects() {
        let mut old = configuration();
        old["webhooks"][0]["sideEffects"] = json!("Unknown");
        check_updates(
            &KIND,
            &old,
            &[
                ("/webhooks/0/timeoutSeconds", json!(5), ""),
                ("/webhooks/0/sideEffects", json!("Some"), ""),
            ],
        );
    }
}
