//! The schema of one version of a CRD. It is compiled on demand, because the compiled forms take
//! many times the memory of the text, and most clusters have kinds and versions that nobody uses.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, Weak};

use kontiki_apimachinery::schema::Schema;
use serde_json::Value;

use super::compiled::{CACHE, Cache, Compiled};

pub(crate) struct VersionSchema {
    json: Box<str>,
    kind: Box<str>,
    /// The name of the schema in OpenAPI.
    name: String,
    /// The owner of `compiled`.
    cache: &'static Cache,
    compiled: RwLock<Weak<Compiled>>,
}

impl VersionSchema {
    pub(super) fn new(published: &Value, kind: &str, name: String) -> Self {
        let json = published.to_string().into();
        Self { json, kind: kind.into(), name, cache: &CACHE, compiled: RwLock::default() }
    }

    /// The schema as the definition contains it.
    pub(super) fn published(&self) -> Value {
        // The schema is within the parser's depth limit, because the whole CRD has been parsed
        // before.
        serde_json::from_str(&self.json).unwrap_or_default()
    }

    /// The compiled forms. Hold the result only briefly, because the cache cannot free it
    /// meanwhile.
    pub(crate) fn compiled(&self) -> Arc<Compiled> {
        if let Some(compiled) = self.cached() {
            compiled.mark_used();
            return compiled;
        }
        let mut slot = self.compiled.write().unwrap_or_else(PoisonError::into_inner);
        let compiled = slot.upgrade().unwrap_or_else(|| self.cache.insert(&self.published()));
        *slot = Arc::downgrade(&compiled);
        compiled
    }

    fn cached(&self) -> Option<Arc<Compiled>> {
        self.compiled.read().unwrap_or_else(PoisonError::into_inner).upgrade()
    }

    /// The schema by which objects are merged and their fields are owned.
    pub(crate) fn merge(&self) -> Arc<Schema> {
        self.compiled().merge(&self.kind, &self.name)
    }
}

impl Drop for VersionSchema {
    fn drop(&mut self) {
        if let Some(compiled) = self.cached() {
            self.cache.remove(&compiled);
        }
    }
}

impl fmt::Debug for VersionSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("VersionSchema").field(&self.name).finish()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::custom::kinds_from_crd;
    use crate::kind::Kind;

    #[test]
    fn only_the_forms_that_a_version_needs_are_compiled() {
        let schema =
            json!({"type": "object", "properties": {"size": {"type": "integer", "default": 1}}});
        let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": schema}});
        let crd = json!({
            "spec": {"group": "example.com", "versions": [version("v1"), version("v2")]},
            "status": {"acceptedNames": {"kind": "Widget"}, "conditions": [{"type": "Established", "status": "True"}]},
        });
        let kinds = kinds_from_crd(&crd, 1).served;
        let [Kind::Custom(v1), Kind::Custom(v2)] = &kinds[..] else {
            panic!("{kinds:?}");
        };
        let mut object = json!({});
        v1.default(&mut object);
        assert_eq!(object, json!({"size": 1}));
        assert!(v1.schema.cached().unwrap().is_only_structural());
        assert_eq!(v2.schema.published(), schema);
        assert!(v2.schema.cached().is_none());
    }

    #[test]
    fn compiled_schemas_are_limited_and_those_in_use_stay() {
        static SMALL: Cache = Cache::new(640 << 10);
        let schema_with = |name: Value| {
            let published = json!({"type": "object", "properties": {"name": name}});
            let mut schema = VersionSchema::new(&published, "Widget", String::new());
            schema.cache = &SMALL;
            schema
        };
        let n_errors = |schema: &VersionSchema| {
            let compiled = schema.compiled();
            let object = json!({"name": "123"});
            compiled.validate(&object, None).len()
                + compiled.rules().validate(&compiled.structural, &object, None).len()
        };
        let modest = schema_with(json!({"type": "string", "maxLength": 2}));
        let first = Arc::downgrade(&modest.compiled());
        // Each of these is short, and counts as at least 256 KiB.
        let rules = json!([{"rule": r"self.matches(r'\pL{3}')"}]);
        for large in [
            json!({"type": "string", "pattern": r"\pL{3}"}),
            json!({"type": "string", "x-kubernetes-validations": rules}),
            json!({"type": "string", "enum": ["x".repeat(128 << 10)]}),
        ] {
            let flood = [(); 4].map(|()| schema_with(large.clone()));
            for schema in &flood {
                assert_eq!([n_errors(schema), n_errors(&modest)], [1, 1]);
            }
            let are_cached = flood.each_ref().map(|schema| schema.cached().is_some());
            assert_eq!(are_cached, [false, false, true, true]);
            assert_eq!(n_errors(&flood[0]), 1, "an evicted schema still validates");
        }
        assert!(first.upgrade().is_some(), "the schema in use was never evicted");
        drop(modest);
        assert!(first.upgrade().is_none());
    }
}
