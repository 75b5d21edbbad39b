//! ComponentStatus (upstream `pkg/registry/core/componentstatus`): the health of the control
//! plane's components, determined when it is read and never stored.

use k8s_openapi::api::core::v1::{ComponentCondition, ComponentStatus};
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::json::decode;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::{Value, json};

use crate::validation::invalid_row;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "componentstatus",
    short_names: &["cs"],
    namespaced: false,
    is_virtual: true,
    deprecation: Some("v1 ComponentStatus is deprecated in v1.19+"),
    columns: &[
        Column::NAME,
        Column::text("Status", "Status of the component conditions"),
        Column::text("Message", "Message of the component conditions"),
        Column::text("Error", "Error of the component conditions"),
    ],
    hooks: Hooks { row, ..Hooks::NONE },
    ..BuiltIn::new::<ComponentStatus>()
});

/// Builds the ComponentStatus of a component from the message or error of its health check.
pub fn from_health(name: &str, health: &Result<String, String>) -> Value {
    let condition = match health {
        Ok(message) => json!({"type": "Healthy", "status": "True", "message": message}),
        Err(error) => json!({"type": "Healthy", "status": "Unknown", "error": error}),
    };
    json!({
        "apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name},
        "conditions": [condition],
    })
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let Ok(conditions) = decode::<Vec<ComponentCondition>>(object.get("conditions")) else {
        return invalid_row(&KIND);
    };
    let Some(health) = conditions.iter().rfind(|condition| condition.type_ == "Healthy") else {
        return vec![Value::from(""); 3];
    };
    let status = if health.status == "True" { "Healthy" } else { "Unhealthy" };
    vec![status.into(), health.message.or_empty().into(), health.error.or_empty().into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_health() {
        let cells = |health| KIND.row(&from_health("scheduler", &health), 0);
        assert_eq!(cells(Ok("ok".into())), ["scheduler", "Healthy", "ok", ""]);
        assert_eq!(cells(Err("gone".into())), ["scheduler", "Unhealthy", "", "gone"]);
    }
}
