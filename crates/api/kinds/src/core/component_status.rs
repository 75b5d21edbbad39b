//! ComponentStatus (upstream `pkg/registry/core/componentstatus`): the health of the control
//! plane's components, determined when it is read and never stored.

use k8s_openapi::api::core::v1::ComponentStatus;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::{Value, json};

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
    let healthy = object["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .rfind(|condition| condition["type"] == "Healthy");
    let text =
        |field: &str| healthy.and_then(|condition| condition[field].as_str()).unwrap_or_default();
    let status = match healthy {
        None => "",
        Some(_) if text("status") == "True" => "Healthy",
        Some(_) => "Unhealthy",
    };
    vec![status.into(), text("message").into(), text("error").into()]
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
