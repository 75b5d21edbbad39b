//! Tables of built-in and custom kinds.

use kontiki_base::random::SeededRandom;
use kontiki_scheme::custom::kinds_from_crd;
use kontiki_scheme::kind::{Kind, Row};
use kontiki_scheme::table::*;
use serde_json::{Value, json};

use super::random_objects::random_object;
use crate::built_in::KINDS;

const NOW_MS: u64 = 1_800_000_000_000;

#[test]
fn tables_have_a_cell_per_column_and_partial_objects() {
    for kind in KINDS {
        let object = json!({"metadata": {"name": "x"}, "spec": {}});
        let row = row(kind, object, IncludeObject::Metadata, 0);
        let table = table(kind, json!({}), vec![row], true);
        let columns = table["columnDefinitions"].as_array().unwrap();
        assert_eq!(columns.len(), table["rows"][0]["cells"].as_array().unwrap().len());
        assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    }
}

#[track_caller]
fn assert_same_row(kind: &Kind, object: &Value) {
    let metadata = object.get("metadata").map(Value::to_string);
    let expected = Row { cells: kind.row(object, NOW_MS), metadata: metadata.as_deref() };
    let json = object.to_string();
    assert_eq!(kind.row_from_json(&json, NOW_MS).unwrap(), expected, "{kind:?}: {json}");
}

#[test]
fn row_fields_cover_everything_that_the_cells_read() {
    let random = SeededRandom::new(1);
    for kind in KINDS {
        let Kind::BuiltIn(built_in) = kind else { panic!("{kind:?}") };
        // The cells of a pod have by far the most cases.
        let n_objects = match built_in.row_fields {
            _ if kind.kind() == "Pod" => 1_000,
            [] => 3,
            _ => 60,
        };
        for _ in 0..n_objects {
            assert_same_row(kind, &random_object(kind, &random));
        }
    }
}

fn custom_kind(paths: &[&str]) -> Kind {
    let column = |path: &&str| json!({"name": "c", "type": "string", "jsonPath": path});
    let columns: Vec<Value> = paths.iter().map(column).collect();
    let version =
        json!({"name": "v1", "served": true, "storage": true, "additionalPrinterColumns": columns});
    let definition = json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "names": {"plural": "widgets"}, "versions": [version]},
        "status": {"conditions": [{"type": "Established", "status": "True"}]},
    });
    kinds_from_crd(&definition, 1).stored.unwrap()
}

#[test]
fn printer_columns_find_the_same_values_in_json_as_in_a_tree() {
    let object = json!({
        "metadata": {"name": "w", "creationTimestamp": "2026-01-01T00:00:00Z",
            "labels": {"a.b/c": "d"}, "managedFields": [{"manager": "m"}]},
        "spec": {"ports": [{"name": "a", "port": 1}, {"name": "b"}], "text": "x".repeat(1_000)},
        "status": {"conditions": [{"type": "Ready", "status": "True"}], "log": "y".repeat(5_000)},
    });
    let paths = [
        ".spec",
        ".spec.text.below",
        ".spec.ports.name",
        ".spec.ports[1].name",
        ".spec.ports[*].port",
        ".spec.*",
        ".spec..port",
        "..status",
        ".status.conditions[?(@.type==\"Ready\")].status",
        ".metadata.labels.a\\.b/c",
        ".metadata.managedFields[0].manager",
        ".absent.field",
        "[",
    ];
    assert_same_row(&custom_kind(&[]), &object);
    for first in paths {
        for second in paths {
            assert_same_row(&custom_kind(&[first, second]), &object);
        }
    }
    // These cells exceed the budget of the selected field, but not that of the whole object.
    let repeated = custom_kind(&[".spec.text"; 100]);
    assert!(repeated.row(&object, NOW_MS).iter().all(Value::is_string));
    assert_same_row(&repeated, &object);
}
