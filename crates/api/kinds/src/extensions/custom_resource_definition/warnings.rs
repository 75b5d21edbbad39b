//! Warnings about the parts of a definition that are accepted but have no effect.

use std::collections::HashSet;

use kontiki_apimachinery::field_error::go_quote;
use kontiki_apimachinery::json::lenient::text;
use kontiki_apimachinery::json::list;
use kontiki_scheme::custom::formats;
use kontiki_scheme::custom::json_path::JsonPath;
use kontiki_scheme::custom::structural_validation::schemas;
use serde_json::Value;

use super::schema::any_schema;
use super::versions_of;

/// An update only gets the warnings that the old definition did not have.
pub(super) fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some_and(|old| old["spec"] == new["spec"]) {
        return Vec::new();
    }
    let mut seen: HashSet<String> = old.into_iter().flat_map(all_warnings).collect();
    let mut warnings = all_warnings(new);
    warnings.retain(|warning| seen.insert(warning.clone()));
    warnings
}

fn all_warnings(definition: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (_, schema) in schemas(definition) {
        any_schema(schema, &mut |schema| {
            let format = text(&schema["format"]);
            if !format.is_empty() && !formats::is_recognized(text(&schema["type"]), format) {
                warnings.push(format!("unrecognized format {}", go_quote(format)));
            }
            let item = text(&schema["items"]["type"]);
            if schema["x-kubernetes-list-type"] == "set" && matches!(item, "object" | "array") {
                warnings.push(format!(
                    "x-kubernetes-list-type: set for items of type \"{item}\" is not supported by server-side apply or CEL \
                     validation rules"
                ));
            }
            false
        });
    }
    let versions = versions_of(definition).iter();
    for column in versions.flat_map(|version| list(version, "/additionalPrinterColumns")) {
        if let Err(error) = JsonPath::parse(text(&column["jsonPath"])) {
            let name = go_quote(text(&column["name"]));
            warnings.push(format!(
                "the column {name} will be empty, because its jsonPath is invalid: {error}"
            ));
        }
    }
    warnings
}
