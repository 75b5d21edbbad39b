//! Generates random objects that match the schema of a kind, but need not be valid.

use kontiki_apimachinery::schema::Schema;
use kontiki_base::random::{Random, SeededRandom};
use kontiki_scheme::kind::Kind;
use serde_json::{Map, Value};

/// Fields are rare in structs with more fields than this, such as a pod's spec or a volume.
/// Otherwise an object would have thousands of values.
const MAX_DENSE_FIELDS: usize = 20;
/// Fields of those structs that many rules and cells read, and that are therefore frequent.
const FREQUENT_FIELDS: &[&str] = &[
    "containers",
    "image",
    "initContainers",
    "name",
    "nodeName",
    "nodeSelector",
    "readinessGates",
    "restartPolicy",
];
const CONDITIONS: &[&str] =
    &["Ready", "Initialized", "PodScheduled", "Complete", "Established", "InternalIP"];

pub(super) fn random_object(kind: &Kind, random: &SeededRandom) -> Value {
    let mut object = value(&kind.schema(), "", random);
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.kind().into();
    object
}

/// A value for the field `name`.
fn value(schema: &Schema, name: &str, random: &SeededRandom) -> Value {
    let choose = |words: &[&str]| Value::from(words[random.below(words.len() as u64) as usize]);
    match schema {
        Schema::Object(object) => {
            let is_dense =
                object.fields.len() <= MAX_DENSE_FIELDS || object.name.ends_with("Status");
            let mut fields = Map::new();
            for (name, field) in &object.fields {
                let percent = if is_dense || FREQUENT_FIELDS.contains(&&**name) { 70 } else { 4 };
                if random.below(100) < percent {
                    fields.insert(name.to_string(), value(&field.schema, name, random));
                }
            }
            fields.into()
        }
        Schema::List(list) => {
            (0..random.below(3)).map(|_| value(&list.item, name, random)).collect()
        }
        Schema::Map(item) => {
            let keys = ["a", "kubernetes.io/role"].into_iter().take(random.below(3) as usize);
            keys.map(|key| (key, value(item, key, random))).collect()
        }
        Schema::String => choose(match name {
            "type" | "conditionType" => CONDITIONS,
            "status" => &["True", "False"],
            "phase" => &["Pending", "Running", "Succeeded"],
            "reason" => &["", "Completed", "NodeLost", "SchedulingGated"],
            "restartPolicy" => &["Always", "Never"],
            _ => &["a", "b"],
        }),
        Schema::Bool => (random.below(2) == 0).into(),
        Schema::Int32 | Schema::Int64 | Schema::Double | Schema::IntOrString => {
            random.below(3).into()
        }
        Schema::Bytes => "AA==".into(),
        Schema::Quantity => choose(&["1", "2Gi"]),
        Schema::Time => choose(&["2026-01-01T00:00:00Z", "2026-06-01T00:00:00Z"]),
        Schema::MicroTime => "2026-01-01T00:00:00.000001Z".into(),
        Schema::Any | Schema::Deduced | Schema::Recursive(_) | Schema::RecursiveOrAny(_) => {
            Map::new().into()
        }
    }
}
