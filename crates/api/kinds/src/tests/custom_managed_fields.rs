//! Managed fields of custom kinds.

use kontiki_scheme::managed_fields::FieldManager;
use serde_json::json;

use crate::served::Kinds;

#[test]
fn create_owns_its_fields_but_not_metadata_itself() {
    let spec = json!({"type": "object", "properties": {"size": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    let version = json!({"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": schema}});
    let definition = json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "names": {"plural": "widgets"}, "versions": [version]},
        "status": {"acceptedNames": {"kind": "Widget"},
            "conditions": [{"type": "Established", "status": "True"}]},
    });
    let read = || Some(definition.clone());
    let kinds = Kinds::built_in().with_definitions([("widgets.example.com", 1, read)]);
    let kind = kinds.by_path("example.com", "v1", "widgets").unwrap();
    let mut widget = json!({"apiVersion": "example.com/v1", "kind": "Widget",
            "metadata": {"name": "a", "labels": {"x": "1"}}, "spec": {"size": 1}});
    FieldManager::new(kind, "me", "t").update(None, &mut widget);
    assert_eq!(
        widget["metadata"]["managedFields"][0]["fieldsV1"],
        json!({"f:metadata": {"f:labels": {".": {}, "f:x": {}}}, "f:spec": {".": {}, "f:size": {}}})
    );
}
