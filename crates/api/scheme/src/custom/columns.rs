//! The printer columns of a CRD (`additionalPrinterColumns`), whose cells are JSONPath expressions.

use kontiki_apimachinery::json::partial::Selection;
use kontiki_apimachinery::meta::AGE_DESCRIPTION;
use kontiki_apimachinery::size::Size;
use kontiki_apimachinery::time;
use serde_json::{Value, json};

use super::json_path::{Budget, JsonPath};
use crate::kind::Column;

/// The work that the cells of one row may take, for each byte of the object. Cells beyond that stay
/// empty.
const WORK_PER_BYTE: usize = 32;

#[derive(Debug)]
pub(crate) struct PrinterColumn {
    definition: Value,
    is_text: bool,
    kind: Box<str>,
    path: Option<JsonPath>,
}

impl PrinterColumn {
    fn from_json(column: &Value) -> Self {
        let text = |name: &str| column[name].as_str().unwrap_or_default();
        let description = match text("description") {
            "" => format!(
                "Custom resource definition column (in JSONPath format): {}",
                text("jsonPath")
            ),
            custom => custom.to_owned(),
        };
        Self {
            definition: json!({
                "name": text("name"), "type": text("type"), "format": text("format"),
                "description": description, "priority": column["priority"].as_i64().unwrap_or(0),
            }),
            is_text: text("type") == "string",
            kind: text("type").into(),
            path: JsonPath::parse(text("jsonPath")).ok(),
        }
    }

    fn cell(&self, object: &Value, now_unix_ms: u64, budget: &mut Budget) -> Value {
        let found = self.path.as_ref().map(|path| path.find(object, budget));
        let Some(value) = found.and_then(|found| found.first().copied()) else {
            return Value::Null;
        };
        if budget.charge(Size::measure(value).bytes).is_none() {
            return Value::Null;
        }
        match (&*self.kind, value) {
            _ if self.is_text => format_value(value).into(),
            ("integer", Value::Number(number)) => {
                let whole = number.as_i64().or_else(|| number.as_f64().map(|n| n as i64));
                whole.map_or(Value::Null, Value::from)
            }
            ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
            ("date", Value::String(text)) => match time::parse(text) {
                Some(then) => time::human_since(then, now_unix_ms).into(),
                None => "<invalid>".into(),
            },
            _ => Value::Null,
        }
    }
}

/// A value as Go's JSONPath prints it.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "<nil>".to_owned(),
        value => value.to_string(),
    }
}

/// The columns of a version after the name: those that it defines, or else the age.
pub(crate) fn from_version(version: &Value) -> Vec<PrinterColumn> {
    let declared = version["additionalPrinterColumns"].as_array();
    match declared.filter(|columns| !columns.is_empty()) {
        Some(columns) => columns.iter().map(PrinterColumn::from_json).collect(),
        None => vec![PrinterColumn::from_json(&json!({
            "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp",
            "description": AGE_DESCRIPTION,
        }))],
    }
}

pub(crate) fn definitions(columns: &[PrinterColumn]) -> Value {
    let declared = columns.iter().map(|column| column.definition.clone());
    std::iter::once(Column::NAME.definition()).chain(declared).collect()
}

/// The parts of an object that the cells read.
pub(crate) fn selection(columns: &[PrinterColumn]) -> Selection {
    let mut selection = Selection::default();
    selection.include(&["metadata", "name"]);
    for path in columns.iter().filter_map(|column| column.path.as_ref()) {
        selection.include(&path.leading_fields());
    }
    selection
}

pub(crate) fn row(columns: &[PrinterColumn], object: &Value, now_unix_ms: u64) -> Vec<Value> {
    cells(columns, object, now_unix_ms, &mut budget_for(object))
}

/// Like `row`, for an object that only has the parts in `selection`. Returns `None` if the cells
/// use up the budget, because the whole object has a larger one.
pub(crate) fn row_of_selection(
    columns: &[PrinterColumn],
    selected: &Value,
    now_unix_ms: u64,
) -> Option<Vec<Value>> {
    let mut budget = budget_for(selected);
    let cells = cells(columns, selected, now_unix_ms, &mut budget);
    (budget.0 > 0).then_some(cells)
}

fn budget_for(object: &Value) -> Budget {
    Budget(WORK_PER_BYTE * Size::measure(object).bytes)
}

fn cells(
    columns: &[PrinterColumn],
    object: &Value,
    now_unix_ms: u64,
    budget: &mut Budget,
) -> Vec<Value> {
    let declared = columns.iter().map(|column| column.cell(object, now_unix_ms, budget));
    std::iter::once(crate::table::name(object)).chain(declared).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_the_type_of_their_column() {
        let columns = from_version(&json!({"additionalPrinterColumns": [
            {"name": "Spec", "type": "string", "jsonPath": ".spec.cron"},
            {"name": "N", "type": "integer", "jsonPath": ".spec.n", "priority": 1},
            {"name": "Ok", "type": "boolean", "jsonPath": ".spec.ok"},
            {"name": "Since", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
            {"name": "Obj", "type": "string", "jsonPath": ".spec.o"},
            {"name": "Wrong", "type": "integer", "jsonPath": ".spec.cron"},
            {"name": "Absent", "type": "string", "jsonPath": ".spec.absent"},
        ]}));
        let object = json!({"metadata": {"name": "x", "creationTimestamp": "1970-01-01T00:00:00Z"},
            "spec": {"cron": "* *", "n": 3, "ok": true, "o": {"a": 1}}});
        assert_eq!(
            row(&columns, &object, 60_000),
            [
                json!("x"),
                json!("* *"),
                json!(3),
                json!(true),
                json!("60s"),
                json!("{\"a\":1}"),
                Value::Null,
                Value::Null
            ]
        );
        assert_eq!(definitions(&columns)[2]["priority"], 1);
        assert_eq!(definitions(&from_version(&json!({})))[1]["name"], "Age");
    }
}
