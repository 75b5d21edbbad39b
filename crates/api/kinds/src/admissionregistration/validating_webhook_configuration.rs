//! ValidatingWebhookConfiguration. Defaults and validation are in `common`, shared with
//! MutatingWebhookConfiguration.

use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind};

use super::mutating_webhook_configuration::{COLUMNS, row};
use crate::admissionregistration::common::{defaults, webhooks};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "validatingwebhookconfiguration",
    categories: &["api-extensions"],
    namespaced: false,
    columns: COLUMNS,
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks {
        default: |configuration| {
            defaults::webhooks_mut(configuration).for_each(defaults::default_webhook);
        },
        validate: webhooks::validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ValidatingWebhookConfiguration>()
});

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, created};

    #[test]
    fn shares_validation_with_mutating_configuration() {
        let configuration = json!({"webhooks": [{
            "name": "pods.hooks.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"url": "https://hooks.example.com/pods"},
        }]});
        check_creates(
            &KIND,
            &configuration,
            &[(
                "/webhooks/0/clientConfig/url",
                json!("http://hooks.example.com"),
                "webhooks[0].clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired \
                 format: https://host[/path]",
            )],
        );
        let created = created(&KIND, &configuration);
        assert_eq!(created["webhooks"][0].get("reinvocationPolicy"), None);
        assert_eq!(created["metadata"]["generation"], 1);
    }
}
