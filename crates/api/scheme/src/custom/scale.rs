//! The scale subresource of a custom kind: replicas and selector are at the paths that the
//! definition specifies.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::object_mut;
use serde_json::{Value, json};

use crate::scale;

/// Why a custom object has no Scale.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the resource has no scale subresource")]
    NoSubresource,
    #[error("the spec replicas field {0:?} does not exist")]
    MissingReplicas(String),
    #[error("invalid spec replicas {0}: expected an integer")]
    InvalidReplicas(Value),
}

/// The JSON paths of the replica counts and the selector.
#[derive(Debug)]
pub(crate) struct ScalePaths {
    spec: Box<str>,
    status: Box<str>,
    selector: Option<Box<str>>,
}

impl ScalePaths {
    pub(crate) fn from_version(version: &Value) -> Option<Self> {
        let scale = version["subresources"].get("scale")?.as_object()?;
        let text = |name: &str| scale.get(name).and_then(Value::as_str);
        Some(Self {
            spec: text("specReplicasPath").unwrap_or_default().into(),
            status: text("statusReplicasPath").unwrap_or_default().into(),
            selector: text("labelSelectorPath").filter(|path| !path.is_empty()).map(Into::into),
        })
    }

    pub(crate) fn to_scale(&self, object: &Value) -> Result<Value, Error> {
        let mut scale = scale::bare(object);
        match lookup(object, &self.spec) {
            None | Some(Value::Null) => return Err(Error::MissingReplicas(self.spec.to_string())),
            Some(replicas) => match replicas.as_i64() {
                Some(0) => {}
                Some(replicas) => scale["spec"]["replicas"] = replicas.into(),
                None => return Err(Error::InvalidReplicas(replicas.clone())),
            },
        }
        let current = lookup(object, &self.status).and_then(Value::as_i64);
        scale["status"]["replicas"] = current.unwrap_or(0).into();
        let selector = self.selector.as_deref().and_then(|path| lookup(object, path));
        if let Some(Value::String(selector)) = selector.filter(|selector| **selector != "") {
            scale["status"]["selector"] = selector.as_str().into();
        }
        Ok(scale)
    }

    /// Writes the replicas of a `Scale` into its object, and its resource version as a
    /// precondition.
    pub(crate) fn apply(&self, object: &mut Value, scale: &Value) -> Result<(), Vec<FieldError>> {
        let replicas = scale::prepare_apply(object, scale)?;
        let mut parent = object;
        let steps: Vec<&str> = self.spec.split('.').filter(|step| !step.is_empty()).collect();
        let Some((last, parents)) = steps.split_last() else {
            return Ok(());
        };
        for step in parents {
            parent = object_mut(parent).entry(*step).or_insert_with(|| json!({}));
        }
        object_mut(parent).insert((*last).to_owned(), replicas.into());
        Ok(())
    }

    /// Checks that both replica counts are in range, and that the selector is a string. Upstream
    /// reports these paths with their leading dot.
    pub(crate) fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        for path in [&self.spec, &self.status] {
            let parent = path.rsplit_once('.').and_then(|(it, _)| lookup(object, it));
            if parent.is_some_and(|parent| !parent.is_object() && !parent.is_null()) {
                errors.push(FieldError::invalid(&**path, 0, "should be inside an object"));
            }
            let Some(value) = lookup(object, path).filter(|value| !value.is_null()) else {
                continue;
            };
            let detail = match value.as_f64().filter(|count| count.fract() == 0.0) {
                None => "should be an integer".to_owned(),
                Some(..0.0) => "should be a non-negative integer".to_owned(),
                Some(count) if count > f64::from(i32::MAX) => {
                    format!("should be less than or equal to {}", i32::MAX)
                }
                Some(_) => continue,
            };
            errors.push(FieldError::invalid(&**path, value, detail));
        }
        if let Some(path) = self.selector.as_deref()
            && let Some(value) = lookup(object, path)
            && !value.is_string()
            && !value.is_null()
        {
            errors.push(FieldError::invalid(path, value, "should be a string"));
        }
        errors
    }
}

fn lookup<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').filter(|step| !step.is_empty()).try_fold(object, |value, step| value.get(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_uses_the_paths_of_the_crd() {
        let paths = ScalePaths::from_version(&json!({"subresources": {"scale": {
            "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size",
            "labelSelectorPath": ".status.selector"}}}))
        .unwrap();
        let mut object = json!({"metadata": {"name": "a", "resourceVersion": "3"},
            "spec": {"size": 2}, "status": {"size": 1, "selector": "a=b"}});
        let mut scale = paths.to_scale(&object).unwrap();
        assert_eq!(scale["spec"]["replicas"], 2);
        assert_eq!(scale["status"], json!({"replicas": 1, "selector": "a=b"}));
        scale["spec"]["replicas"] = json!(7);
        paths.apply(&mut object, &scale).unwrap();
        assert_eq!(object["spec"]["size"], 7);
        object["spec"]["size"] = json!(-1);
        assert_eq!(
            paths.validate(&object)[0].to_string(),
            ".spec.size: Invalid value: -1: should be a non-negative integer"
        );
        assert_eq!(paths.validate(&json!({"spec": []}))[0].field, ".spec.size");
        let none = paths.to_scale(&json!({"spec": {}})).unwrap_err();
        assert_eq!(none.to_string(), "the spec replicas field \".spec.size\" does not exist");
    }
}
