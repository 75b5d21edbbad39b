//! Computes the cells of an object's row in a table.

use kontiki_apimachinery::json::partial::{self, PartialObject, Selection};
use serde_json::Value;

use super::cache::Cache;
use super::{BuiltIn, Kind};

/// The result of [`Kind::row_from_json`].
#[derive(Debug, PartialEq)]
pub struct Row<'a> {
    pub cells: Vec<Value>,
    /// The JSON of the object's metadata, which most tables include.
    pub metadata: Option<&'a str>,
}

impl Kind {
    pub fn row(&self, object: &Value, now_unix_ms: u64) -> Vec<Value> {
        let cells = if let Self::Custom(kind) = self {
            kind.row(object, now_unix_ms)
        } else if self.is_stored() {
            self.built_in_row(object, now_unix_ms)
        } else {
            let mut stored = object.clone();
            self.to_stored(&mut stored);
            self.stored().built_in_row(&stored, now_unix_ms)
        };
        debug_assert_eq!(cells.len(), self.column_count(), "{self:?} columns");
        cells
    }

    /// Like [`Self::row`] for the JSON of a stored object, of which it only decodes the parts that
    /// the cells read.
    pub fn row_from_json<'a>(
        &self,
        json: &'a str,
        now_unix_ms: u64,
    ) -> serde_json::Result<Row<'a>> {
        if let Some(row) = self.row_from_selection(json, now_unix_ms) {
            return Ok(row);
        }
        let cells = self.row(&serde_json::from_str(json)?, now_unix_ms);
        Ok(Row { cells, metadata: partial::metadata(json) })
    }

    fn row_from_selection<'a>(&self, json: &'a str, now_unix_ms: u64) -> Option<Row<'a>> {
        let selection = match self {
            Self::BuiltIn(kind) => Cache::get(kind).row_selection.get_or_init(|| selection(kind)),
            Self::Custom(kind) => &kind.row_selection,
        };
        let PartialObject { tree, metadata } = selection.decode(json)?;
        let cells = match self {
            Self::BuiltIn(_) => self.row(&tree, now_unix_ms),
            Self::Custom(kind) => kind.row_of_selection(&tree, now_unix_ms)?,
        };
        Some(Row { cells, metadata })
    }

    /// The cells of the `row` hook, merged with those that the columns compute themselves.
    fn built_in_row(&self, object: &Value, now_unix_ms: u64) -> Vec<Value> {
        let mut cells = (self.hooks().row)(object, now_unix_ms);
        let columns = self.built_in().map_or(&[][..], |kind| kind.columns);
        for (i, column) in columns.iter().enumerate() {
            if let Some(cell) = column.cell {
                cells.insert(i, cell(object, now_unix_ms));
            }
        }
        cells
    }
}

fn selection(kind: &BuiltIn) -> Selection {
    if kind.row_fields.is_empty() {
        return Selection::without_managed_fields();
    }
    let mut selection = Selection::default();
    for field in ["metadata.name", "metadata.creationTimestamp"].iter().chain(kind.row_fields) {
        selection.include(&field.split('.').collect::<Vec<_>>());
    }
    selection
}
