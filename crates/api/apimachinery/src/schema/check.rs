//! Checks that Go could decode an object: types, unknown fields, nulls, and the formats of times
//! and quantities.
//!
//! After `check` a value deserializes into its k8s-openapi struct. Not here: rules of values
//! (`Kind::validate`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Map, Value};

use super::{Object, Schema};
use crate::field_error::{MAX_PATH_BYTES, go_quote, truncated};
use crate::messages::{CANNOT_UNMARSHAL, INTO_STRUCT_FIELD, OF_TYPE};
use crate::quantity::{self, canonical, canonical_amount};
use crate::time::{UNSET, UNSET_MICRO};

/// Maximum number of unknown fields reported for one object. Further ones are pruned silently.
const MAX_UNKNOWN: usize = 100;

/// Structs whose maps of quantities are not resource lists, so their values are not rounded.
const DEVICE_STRUCTS: &[&str] = &["CapacityRequirements", "DeviceRequestAllocationResult"];

/// A value does not match the schema. The message is that of Go's decoder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checked {
    /// Paths of the unknown fields that were pruned, such as `spec.containers[0].imagee`.
    pub unknown: Vec<String>,
}

/// Checks types, and normalizes an object to what Go would write: removes unknown fields, nulls and
/// zero values that Go omits, formats times and quantities, and adds times that Go always writes.
/// So an object does not change when a client writes it back.
pub fn check(schema: &Schema, value: &mut Value) -> Result<Checked, Error> {
    walk(schema, value, false)
}

/// Like `check`, but for an applied configuration: nulls and zero values are kept, because they
/// reset existing values.
pub fn check_applied(schema: &Schema, value: &mut Value) -> Result<Checked, Error> {
    walk(schema, value, true)
}

fn walk(schema: &Schema, value: &mut Value, keeps_zeros: bool) -> Result<Checked, Error> {
    let mut walk = Walk { keeps_zeros, checked: Checked::default(), path: Vec::new(), owner: None };
    if value.is_null() {
        *value = zero(schema);
    }
    walk.value(schema, value)?;
    Ok(walk.checked)
}

enum Step<'a> {
    Field(&'a str),
    /// A key of a map, which Go's messages leave out.
    Key(String),
    Index(usize),
}

struct Walk<'a> {
    /// Whether to keep nulls, and zero values that Go would omit.
    keeps_zeros: bool,
    checked: Checked,
    path: Vec<Step<'a>>,
    /// The name of the struct that contains the current value.
    owner: Option<&'a str>,
}

impl<'a> Walk<'a> {
    fn value(&mut self, schema: &'a Schema, value: &mut Value) -> Result<(), Error> {
        match (schema, &mut *value) {
            (Schema::Any | Schema::Deduced, _)
            | (Schema::String, Value::String(_))
            | (Schema::Bool, Value::Bool(_))
            | (Schema::Double, Value::Number(_)) => Ok(()),
            (Schema::RecursiveOrAny(_), value) => self.schema_or_other(schema.resolved(), value),
            (Schema::Recursive(_), value) => self.value(schema.resolved(), value),
            (Schema::Object(object), Value::Object(fields)) => self.object(object, fields),
            (Schema::Map(item), Value::Object(entries)) => self.map(item, entries),
            (Schema::List(list), Value::Array(items)) => self.list(&list.item, items),
            (Schema::Int64 | Schema::Int32, Value::Number(number)) => {
                let range = if matches!(schema, Schema::Int32) {
                    i64::from(i32::MIN)..=i64::from(i32::MAX)
                } else {
                    i64::MIN..=i64::MAX
                };
                if number.as_i64().is_some_and(|number| range.contains(&number)) {
                    Ok(())
                } else {
                    Err(self.mismatch(schema, &format!("number {number}")))
                }
            }
            (Schema::IntOrString, Value::String(_)) => Ok(()),
            (Schema::IntOrString, value) => {
                let fits = value.as_i64().is_some_and(|number| i32::try_from(number).is_ok());
                let actual = match &*value {
                    Value::Number(number) => format!("number {number}"),
                    value => json_type(value).to_owned(),
                };
                let message = || {
                    Error(format!("json: cannot unmarshal {actual} into Go value of type int32"))
                };
                fits.then_some(()).ok_or_else(message)
            }
            (Schema::Quantity, value) => quantity(value, canonical),
            (Schema::Time, value) => time(value, 0),
            (Schema::MicroTime, value) => time(value, 6),
            (Schema::Bytes, Value::String(text)) => bytes(text),
            (schema, value) => Err(self.mismatch(schema, json_type(value))),
        }
    }

    /// Checks the `items`, `additionalItems` or `additionalProperties` of a
    /// CustomResourceDefinition. Go reads these with custom decoders, which drop unknown fields
    /// silently. Reporting such fields would make kubectl's strict validation reject published
    /// definitions.
    fn schema_or_other(&mut self, schema: &'a Schema, value: &mut Value) -> Result<(), Error> {
        let is_items = matches!(self.path.last(), Some(Step::Field("items")));
        let n_unknown = self.checked.unknown.len();
        match value {
            Value::Object(_) => self.value(schema, value)?,
            Value::Array(items) if is_items => self.list(schema, items)?,
            _ if is_items => *value = Value::Null,
            Value::Bool(_) => {}
            _ => return Err(Error("boolean or JSON schema expected".to_owned())),
        }
        if !self.keeps_zeros {
            self.checked.unknown.truncate(n_unknown);
        }
        Ok(())
    }

    fn object(&mut self, object: &'a Object, fields: &mut Map<String, Value>) -> Result<(), Error> {
        let owner = self.owner.replace(&object.name);
        // Nearly always empty, and then cheaper than `retain`.
        let mut pruned = Vec::new();
        for (key, value) in fields.iter_mut() {
            // Only one lookup per field, since a request has hundreds.
            let Some((name, field)) = object.fields.get_key_value(key.as_str()) else {
                if self.checked.unknown.len() < MAX_UNKNOWN {
                    let path = self.join(key);
                    self.checked.unknown.push(path);
                }
                pruned.push(key.clone());
                continue;
            };
            if !value.is_null() {
                self.path.push(Step::Field(name));
                self.value(&field.schema, value)?;
                self.path.pop();
            }
            if !self.keeps_zeros && (value.is_null() || (!field.keeps_zero && is_zero(value))) {
                pruned.push(key.clone());
            }
        }
        for name in pruned {
            fields.remove(&name);
        }
        if !self.keeps_zeros {
            for (name, schema) in &object.times {
                fields.entry(name.to_string()).or_insert_with(|| zero(schema));
            }
        }
        self.owner = owner;
        Ok(())
    }

    fn map(&mut self, item: &'a Schema, entries: &mut Map<String, Value>) -> Result<(), Error> {
        let is_device_struct = || self.owner.is_some_and(|owner| DEVICE_STRUCTS.contains(&owner));
        let is_resource_list = matches!(item, Schema::Quantity) && !is_device_struct();
        for (key, value) in entries.iter_mut() {
            if value.is_null() {
                *value = zero(item);
            }
            if is_resource_list {
                quantity(value, canonical_amount)?;
                continue;
            }
            // The key is only needed to report unknown fields below it.
            if !value.is_object() && !value.is_array() {
                self.value(item, value)?;
                continue;
            }
            self.path.push(Step::Key(key.clone()));
            self.value(item, value)?;
            self.path.pop();
        }
        Ok(())
    }

    fn list(&mut self, item: &'a Schema, items: &mut [Value]) -> Result<(), Error> {
        for (idx, value) in items.iter_mut().enumerate() {
            if value.is_null() {
                *value = zero(item);
            }
            self.path.push(Step::Index(idx));
            self.value(item, value)?;
            self.path.pop();
        }
        Ok(())
    }

    /// The path of `field` in the current object, as strict decoding prints it.
    fn join(&self, field: &str) -> String {
        let mut path = String::new();
        for step in &self.path {
            match step {
                Step::Index(idx) => path.push_str(&format!("[{idx}]")),
                Step::Field(name) => push_dotted(&mut path, name),
                Step::Key(name) => push_dotted(&mut path, name),
            }
        }
        push_dotted(&mut path, field);
        truncated(path, MAX_PATH_BYTES)
    }

    fn mismatch(&self, schema: &Schema, actual: &str) -> Error {
        let go_type = go_type(schema);
        let mut path = String::new();
        for step in &self.path {
            if let Step::Field(name) = step {
                push_dotted(&mut path, name);
            }
        }
        Error(match self.owner {
            Some(owner) => format!(
                "json: {CANNOT_UNMARSHAL}{actual}{INTO_STRUCT_FIELD}{owner}.{path}{OF_TYPE}{go_type}"
            ),
            None => format!("json: cannot unmarshal {actual} into Go value of type {go_type}"),
        })
    }
}

fn push_dotted(path: &mut String, name: &str) {
    if !path.is_empty() {
        path.push('.');
    }
    path.push_str(name);
}

fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The name of the Go type, for error messages.
fn go_type(schema: &Schema) -> String {
    match schema {
        Schema::Object(object) => {
            let package = object.definition.rsplit('.').nth(1).unwrap_or("v1");
            format!("{package}.{}", object.name)
        }
        Schema::Map(item) => format!("map[string]{}", go_type(item)),
        Schema::List(list) => format!("[]{}", go_type(&list.item)),
        Schema::String => "string".into(),
        Schema::Bool => "bool".into(),
        Schema::Int32 => "int32".into(),
        Schema::Int64 => "int64".into(),
        Schema::Double => "float64".into(),
        Schema::Bytes => "[]uint8".into(),
        Schema::IntOrString => "intstr.IntOrString".into(),
        Schema::Quantity => "resource.Quantity".into(),
        Schema::Time => "v1.Time".into(),
        Schema::MicroTime => "v1.MicroTime".into(),
        Schema::Any | Schema::Deduced => "interface {}".into(),
        Schema::Recursive(later) | Schema::RecursiveOrAny(later) => go_type(later.get()),
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

/// Go's zero value, which replaces a null in a list or map, and an unset time.
fn zero(schema: &Schema) -> Value {
    match schema {
        Schema::Object(_) | Schema::Map(_) | Schema::Recursive(_) => Value::Object(Map::new()),
        Schema::List(_) => Value::Array(Vec::new()),
        Schema::String | Schema::Bytes => "".into(),
        Schema::Bool => false.into(),
        Schema::Int32 | Schema::Int64 | Schema::Double | Schema::IntOrString => 0.into(),
        Schema::Quantity => "0".into(),
        Schema::Time => UNSET.into(),
        Schema::MicroTime => UNSET_MICRO.into(),
        Schema::Any | Schema::Deduced | Schema::RecursiveOrAny(_) => Value::Null,
    }
}

fn quantity(
    value: &mut Value,
    write: fn(&str) -> Result<String, quantity::Error>,
) -> Result<(), Error> {
    let amount = match &*value {
        Value::Null => return Ok(()),
        Value::String(text) => write(text.trim()),
        other => write(&other.to_string()),
    };
    *value = amount.map_err(|error| Error(error.to_string()))?.into();
    Ok(())
}

/// Formats a time with this number of fractional digits.
fn time(value: &mut Value, n_digits: usize) -> Result<(), Error> {
    let Value::String(text) = &*value else {
        let actual = json_type(value);
        return Err(Error(format!("json: cannot unmarshal {actual} into Go value of type string")));
    };
    let malformed = || {
        let text = go_quote(text);
        Error(format!(
            "parsing time {text} as \"2006-01-02T15:04:05Z07:00\": cannot parse {text} as \"2006\""
        ))
    };
    // jiff also accepts plain dates, which are not RFC 3339 timestamps.
    if text.len() < "2006-01-02T15:04:05Z".len() || text.as_bytes()[10] != b'T' {
        return Err(malformed());
    }
    let timestamp: Timestamp = text.parse().map_err(|_| malformed())?;
    *value = format!("{timestamp:.n_digits$}").into();
    Ok(())
}

/// Go's decoder skips line breaks in base64.
fn bytes(text: &mut String) -> Result<(), Error> {
    // Each search for a single character reads whole words, unlike one search for both.
    if text.contains('\n') || text.contains('\r') {
        text.retain(|c| c != '\n' && c != '\r');
    }
    let error = match STANDARD.decode(text.as_bytes()) {
        Ok(_) => return Ok(()),
        Err(error) => error,
    };
    let offset = match error {
        base64::DecodeError::InvalidByte(offset, _)
        | base64::DecodeError::InvalidLastSymbol { offset, .. } => offset,
        base64::DecodeError::InvalidLength(_) | base64::DecodeError::InvalidPadding => {
            text.len() / 4 * 4
        }
    };
    Err(Error(format!("illegal base64 data at input byte {offset}")))
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::{DEPLOYMENTS, ResourceId, SERVICES};
    use kontiki_kinds::by_resource;
    use serde_json::json;

    use super::*;

    fn checked(resource: &str, mut value: Value) -> (Result<Checked, Error>, Value) {
        let result = check(
            crate::schema::for_test(by_resource(&ResourceId::new(resource)).unwrap()),
            &mut value,
        );
        (result, value)
    }

    #[test]
    fn type_errors_match_go() {
        for (resource, value, message) in [
            (
                "deployments.apps",
                json!({"spec": {"replicas": "3"}}),
                "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of \
              type int32",
            ),
            (
                "deployments.apps",
                json!({"spec": {"replicas": 1.5}}),
                "json: cannot unmarshal number 1.5 into Go struct field DeploymentSpec.spec.replicas \
              of type int32",
            ),
            (
                "pods",
                json!({"spec": {"containers": {}}}),
                "json: cannot unmarshal object into Go struct field PodSpec.spec.containers of type \
              []v1.Container",
            ),
            (
                "pods",
                json!({"spec": {"containers": [{"name": 1}]}}),
                "json: cannot unmarshal number into Go struct field Container.spec.containers.name of \
              type string",
            ),
            (
                "configmaps",
                json!({"data": {"a": true}}),
                "json: cannot unmarshal bool into Go struct field ConfigMap.data of type string",
            ),
            ("secrets", json!({"data": {"a": "*"}}), "illegal base64 data at input byte 0"),
            ("pods", json!([]), "json: cannot unmarshal array into Go value of type v1.Pod"),
        ] {
            assert_eq!(checked(resource, value).0.unwrap_err().0, message);
        }
    }

    #[test]
    fn unknown_fields_are_reported_and_pruned_with_nulls() {
        let (result, value) = checked(
            "pods",
            json!({"bogus": 1, "metadata": {"name": "a",
            "labels": null}, "spec": {"nodeName": null, "containers": [{"name": "a", "imagee": "x"}]}}),
        );
        assert_eq!(result.unwrap().unknown, ["bogus", "spec.containers[0].imagee"]);
        assert_eq!(
            value,
            json!({"metadata": {"name": "a"},
            "spec": {"containers": [{"name": "a"}]}})
        );
    }

    #[test]
    fn zero_values_and_quantities_are_normalized_like_go() {
        let key = json!({
            "metadata": {"name": "a", "labels": {}},
            "spec": {
                "replicas": 0, "paused": false, "minReadySeconds": 0, "selector": {}, "strategy": {},
                "template": {"metadata": {"creationTimestamp": null}, "spec": {
                    "hostNetwork": false, "automountServiceAccountToken": false, "priorityClassName": "",
                    "nodeSelector": {}, "volumes": [{"name": "v", "emptyDir": {}}],
                    "containers": [{
                        "name": "c", "args": [], "env": [{"name": "A", "value": ""}],
                        "resources": {
                            "limits": {"cpu": "1000m", "memory": "1024Mi"},
                            "requests": {"cpu": 0.5, "memory": "512Mi "},
                        },
                    }],
                }},
            },
            "status": {},
        });
        let (result, value) = checked("deployments.apps", key.clone());
        result.unwrap();
        assert_eq!(
            value,
            json!({
                "metadata": {"name": "a"},
                "spec": {
                    "replicas": 0, "selector": {}, "strategy": {},
                    "template": {"metadata": {}, "spec": {
                        "automountServiceAccountToken": false,
                        "volumes": [{"name": "v", "emptyDir": {}}],
                        "containers": [{
                            "name": "c", "env": [{"name": "A"}],
                            "resources": {
                                "limits": {"cpu": "1", "memory": "1Gi"},
                                "requests": {"cpu": "500m", "memory": "512Mi"},
                            },
                        }],
                    }},
                },
                "status": {},
            })
        );
        let mut applied = key;
        check_applied(crate::schema::for_test(by_resource(DEPLOYMENTS).unwrap()), &mut applied)
            .unwrap();
        assert_eq!(applied["spec"]["paused"], false);
        // Zero values behind a pointer or in a map are kept.
        let (_, map) = checked("configmaps", json!({"immutable": false, "data": {"a": ""}}));
        assert_eq!(map, json!({"immutable": false, "data": {"a": ""}}));
    }

    #[test]
    fn times_and_quantities_are_formatted_like_go() {
        let (result, value) = checked(
            "leases.coordination.k8s.io",
            json!({
            "metadata": {"creationTimestamp": "2026-01-02T04:00:45+01:00"},
            "spec": {"renewTime": "2026-01-02T03:00:45Z"}}),
        );
        result.unwrap();
        assert_eq!(value["metadata"]["creationTimestamp"], "2026-01-02T03:00:45Z");
        assert_eq!(value["spec"]["renewTime"], "2026-01-02T03:00:45.000000Z");
        // A required time is added, except to an applied configuration.
        let status = json!({"status": {"conditions": [{"type": "A", "lastTransitionTime": null}]}});
        let since = |value: &Value| value["status"]["conditions"][0]["lastTransitionTime"].clone();
        assert_eq!(since(&checked("services", status.clone()).1), UNSET);
        let mut applied = status;
        check_applied(crate::schema::for_test(by_resource(SERVICES).unwrap()), &mut applied)
            .unwrap();
        assert_eq!(since(&applied), Value::Null);
        let limits = json!({"spec": {"containers": [{"resources": {"limits": {"cpu": 2}}}]}});
        let (result, value) = checked("pods", limits);
        result.unwrap();
        assert_eq!(value["spec"]["containers"][0]["resources"]["limits"]["cpu"], "2");
    }

    #[test]
    fn resource_amounts_are_rounded_but_device_capacities_are_not() {
        let limits = json!({"spec": {"containers": [{"resources": {"limits": {"cpu": "1u"}}}]}});
        let (result, pod) = checked("pods", limits);
        assert!(result.is_ok());
        let limits = &pod["spec"]["containers"][0]["resources"]["limits"];
        assert_eq!(limits["cpu"], "1m");
        let capacity = json!({"requests": {"x": "1u"}});
        let exactly = json!({"deviceClassName": "c", "capacity": capacity});
        let request = json!({"name": "a", "exactly": exactly});
        let claim = json!({"spec": {"devices": {"requests": [request]}}});
        let (result, claim) = checked("resourceclaims.resource.k8s.io", claim);
        assert!(result.is_ok());
        let request = &claim["spec"]["devices"]["requests"][0]["exactly"];
        assert_eq!(request["capacity"], capacity);
    }

    #[test]
    fn nested_schemas_of_a_definition_are_read_like_go() {
        let read = |schema: Value| {
            let definition =
                json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
            let (result, mut value) =
                checked("customresourcedefinitions.apiextensions.k8s.io", definition);
            let schema = value["spec"]["versions"][0]["schema"]["openAPIV3Schema"].take();
            result.map(|checked| (checked.unknown.len(), schema))
        };
        assert_eq!(read(json!({"items": {"readOnly": true}})), Ok((0, json!({"items": {}}))));
        assert_eq!(read(json!({"not": {"readOnly": true}})), Ok((1, json!({"not": {}}))));
        assert_eq!(read(json!({"items": 1})), Ok((0, json!({}))));
        let error = read(json!({"additionalProperties": 1})).unwrap_err();
        assert_eq!(error.0, "boolean or JSON schema expected");
    }
}
