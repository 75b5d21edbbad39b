//! Values that are computed once for each built-in kind.
//!
//! A `BuiltIn` is borrowed by a static, so it cannot hold a `OnceLock` itself. The caches live in a
//! lock-free table instead, indexed by the kind's address.

use std::sync::OnceLock;

use kontiki_apimachinery::json::partial::Selection;
use kontiki_apimachinery::schema::Schema;
use kontiki_base::resources::ResourceId;

use super::BuiltIn;
use crate::managed_fields::fieldset::FieldSet;

/// Size of the table: well above the number of built-in kinds, so that probing stays short.
const CAPACITY: usize = 256;

static CACHES: [OnceLock<Cache>; CAPACITY] = [const { OnceLock::new() }; CAPACITY];

pub(super) struct Cache {
    kind: &'static BuiltIn,
    pub resource: ResourceId,
    pub api_version: String,
    pub has_protobuf: OnceLock<bool>,
    pub schema: OnceLock<Schema>,
    pub status_resets: OnceLock<FieldSet>,
    pub row_selection: OnceLock<Selection>,
}

impl Cache {
    pub fn get(kind: &'static BuiltIn) -> &'static Self {
        let start = std::ptr::from_ref(kind).addr() / size_of::<BuiltIn>();
        (start..start + CAPACITY)
            .map(|slot| CACHES[slot % CAPACITY].get_or_init(|| Self::new(kind)))
            .find(|cache| std::ptr::eq(cache.kind, kind))
            .expect("there are fewer built-in kinds than CAPACITY")
    }

    fn new(kind: &'static BuiltIn) -> Self {
        Self {
            kind,
            resource: ResourceId::from_parts(kind.group, kind.plural),
            api_version: match kind.group {
                "" => kind.version.to_owned(),
                group => format!("{group}/{}", kind.version),
            },
            has_protobuf: OnceLock::new(),
            schema: OnceLock::new(),
            status_resets: OnceLock::new(),
            row_selection: OnceLock::new(),
        }
    }
}
