//! Tables of built-in kinds.

use kontiki_scheme::table::*;
use serde_json::json;

use crate::built_in::KINDS;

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
