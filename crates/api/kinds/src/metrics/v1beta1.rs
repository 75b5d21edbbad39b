//! `metrics.k8s.io/v1beta1`, which has the same fields as `v1`. Most clients still use it.

use kontiki_scheme::kind::{BuiltIn, Conversion, Kind};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;

use super::node_metrics::{self, NodeMetrics};
use super::pod_metrics::{self, PodMetrics};

const V1_PREFIX: &str = "io.k8s.metrics.pkg.apis.metrics.v1.";
const V1BETA1_PREFIX: &str = "io.k8s.metrics.pkg.apis.metrics.v1beta1.";

pub static NODE_METRICS: Kind = Kind::BuiltIn(&BuiltIn {
    version: "v1beta1",
    namespaced: false,
    singular: "nodemetrics",
    is_virtual: true,
    conversion: Some(same_as(&node_metrics::KIND)),
    definition: renamed::<NodeMetrics>,
    ..BuiltIn::new::<NodeMetrics>()
});

pub static POD_METRICS: Kind = Kind::BuiltIn(&BuiltIn {
    version: "v1beta1",
    singular: "podmetrics",
    is_virtual: true,
    conversion: Some(same_as(&pod_metrics::KIND)),
    definition: renamed::<PodMetrics>,
    ..BuiltIn::new::<PodMetrics>()
});

const fn same_as(stored: &'static Kind) -> Conversion {
    Conversion { stored, from_stored: |_| (), to_stored: |_| (), fields: &[] }
}

/// The schema of a type of `v1`, with the names of this version's definitions.
fn renamed<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let mut root = generator.subschema_for::<T>();
    let definitions = generator.definitions_mut();
    for (name, mut schema) in std::mem::take(definitions) {
        rename_references(&mut schema);
        definitions.insert(name.replace(V1_PREFIX, V1BETA1_PREFIX), schema);
    }
    root.ensure_object().values_mut().for_each(rename_references);
    root
}

fn rename_references(schema: &mut Value) {
    match schema {
        Value::String(text) => *text = text.replace(V1_PREFIX, V1BETA1_PREFIX),
        Value::Object(fields) => fields.values_mut().for_each(rename_references),
        _ => {}
    }
}
