//! The declarations that expressions are compiled against.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::types::{Field, ObjectType, Type};

/// The variables that expressions may use, and their types.
#[derive(Debug, Clone, Default)]
pub struct Environment {
    pub(super) variables: BTreeMap<String, Type>,
    pub(super) lazy: Option<(String, Arc<ObjectType>)>,
    pub(super) has_bind: bool,
    /// Whether `Object{…}`, `JSONPatch{…}` and `jsonpatch.escapeKey` are declared.
    pub(super) has_patch_types: bool,
    pub(super) is_strict: bool,
}

impl Environment {
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn with_variable(mut self, name: impl Into<String>, ty: Type) -> Self {
        self.variables.insert(name.into(), ty);
        self
    }

    #[must_use]
    pub fn without_variable(mut self, name: &str) -> Self {
        self.variables.remove(name);
        self
    }

    /// Enables the macro `cel.bind(name, value, expression)`, which upstream only offers in device
    /// selectors.
    #[must_use]
    pub fn with_bind(mut self) -> Self {
        self.has_bind = true;
        self
    }

    /// Checks expressions as strictly as upstream does: the result must not be `dyn`, a string
    /// cannot be compared with `null`, and so on. This is for new expressions only, because stored
    /// ones were accepted without these checks and must go on working.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// Adds an object `name` whose fields are expressions that are evaluated at their first use. It
    /// can only be used to select its fields.
    #[must_use]
    pub fn with_lazy(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        let object = ObjectType { name: format!("kubernetes.{name}"), fields: BTreeMap::new() };
        self.lazy = Some((name, Arc::new(object)));
        self
    }

    /// Declares a field of the lazy object.
    pub fn add_lazy(&mut self, field: &str, ty: Type) {
        if let Some((_, object)) = &mut self.lazy {
            let json = field.to_owned();
            Arc::make_mut(object).fields.insert(field.to_owned(), Field { json, value: ty });
        }
    }
}
