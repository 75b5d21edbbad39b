//! Managed fields of custom kinds.

use kontiki_scheme::kind::Subresource;
use kontiki_scheme::managed_fields::FieldManager;
use serde_json::json;

use crate::served::Kinds;

#[test]
fn create_owns_its_fields_and_a_status_write_owns_no_metadata() {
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
    let mut new = widget.clone();
    new["metadata"]["labels"]["x"] = json!("2");
    let writer = FieldManager::new(kind, "other", "t").with_subresource(Some(Subresource::Status));
    writer.update(Some(&widget), &mut new);
    let entries = new["metadata"]["managedFields"].as_array().unwrap();
    assert!(entries.iter().all(|entry| entry["manager"] == "me"), "{entries:?}");
}
