//! Validates the options of writes and deletions (upstream's `meta/v1/validation`), for both REST
//! and gRPC.

use kontiki_apimachinery::field_error::{FieldError, reject_invalid_options};
use kontiki_base::status::Status;
use serde::Deserialize;
use serde_json::Value;

use super::{DeleteOptions, FieldValidation, Propagation, WriteOptions};

/// Longest name of a field manager, in bytes.
pub(crate) const MANAGER_BYTES: usize = 128;

impl WriteOptions {
    /// Validates the options that a client sent, and fails with an `Invalid` that lists all errors.
    /// `kind` is upstream's name for these options, such as `CreateOptions`.
    pub fn checked<T: AsRef<str>>(
        kind: &str,
        dry_run: &[T],
        field_manager: Option<String>,
        field_validation: &str,
    ) -> Result<Self, Status> {
        let mut errors = Vec::new();
        errors.extend(dry_run_error(dry_run));
        if let Some(manager) = &field_manager {
            if manager.len() > MANAGER_BYTES {
                errors.push(FieldError::too_long("fieldManager", MANAGER_BYTES));
            }
            if manager.chars().any(char::is_control) {
                let rule = "should only contain printable characters";
                errors.push(FieldError::invalid("fieldManager", manager, rule));
            }
        }
        let validation = FieldValidation::parse(field_validation);
        if validation.is_none() {
            let supported = ["", "Ignore", "Strict", "Warn"];
            let error = FieldError::not_supported("fieldValidation", field_validation, &supported);
            errors.push(error);
        }
        reject_invalid_options(kind, &errors)?;
        Ok(Self {
            dry_run: !dry_run.is_empty(),
            field_manager,
            field_validation: validation.unwrap_or_default(),
        })
    }
}

/// `DeleteOptions` as clients write them. Unknown fields are ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawDeleteOptions {
    kind: String,
    grace_period_seconds: Option<i64>,
    preconditions: Option<RawPreconditions>,
    orphan_dependents: Option<bool>,
    propagation_policy: Option<String>,
    dry_run: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawPreconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

impl DeleteOptions {
    /// Reads and checks a `DeleteOptions` object.
    pub fn from_json(object: Value) -> Result<Self, Status> {
        let other_type = "decoded object cannot be converted to DeleteOptions";
        // serde reads structs from arrays too; upstream does not.
        if !object.is_object() {
            return Err(Status::bad_request(other_type));
        }
        let sent: RawDeleteOptions = serde_json::from_value(object).map_err(|error| {
            Status::bad_request(format!(
                "json: cannot unmarshal into Go value of type v1.DeleteOptions: {error}"
            ))
        })?;
        if !matches!(sent.kind.as_str(), "" | "DeleteOptions") {
            return Err(Status::bad_request(other_type));
        }
        let mut errors = Vec::new();
        let policy = sent.propagation_policy.as_deref();
        if sent.orphan_dependents.is_some() && policy.is_some() {
            let rule = "orphanDependents and deletionPropagation cannot be both set";
            errors.push(FieldError::invalid("propagationPolicy", policy, rule));
        }
        let dry_run = sent.dry_run.unwrap_or_default();
        errors.extend(dry_run_error(&dry_run));
        let propagation = match (policy.unwrap_or(""), sent.orphan_dependents) {
            ("", Some(true)) => Some(Propagation::Orphan),
            ("", Some(false)) => Some(Propagation::Background),
            ("", None) => None,
            (name, _) => {
                let supported = Propagation::parse(name);
                if supported.is_none() {
                    let names = ["Foreground", "Background", "Orphan", "nil"];
                    let error = FieldError::not_supported("propagationPolicy", name, &names);
                    errors.push(error);
                }
                supported
            }
        };
        reject_invalid_options("DeleteOptions", &errors)?;
        let preconditions = sent.preconditions.unwrap_or_default();
        Ok(Self {
            grace_period_seconds: sent.grace_period_seconds,
            propagation,
            orphan_dependents: sent.orphan_dependents,
            uid: preconditions.uid,
            resource_version: preconditions.resource_version,
            dry_run: !dry_run.is_empty(),
        })
    }
}

/// `dryRun` must be absent or `All`. An empty value is rejected too, because a client that sends it
/// probably does not want to write.
fn dry_run_error<T: AsRef<str>>(sent: &[T]) -> Option<FieldError> {
    let sent: Vec<&str> = sent.iter().map(AsRef::as_ref).collect();
    let is_known = sent.iter().all(|value| *value == "All");
    (!is_known).then(|| FieldError::not_supported("dryRun", sent, &["All"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_delete_options() {
        let options = DeleteOptions::from_json(json!({
            "kind": "DeleteOptions", "apiVersion": "v1", "gracePeriodSeconds": 0, "dryRun": ["All"],
            "propagationPolicy": "Foreground", "preconditions": {"uid": "u", "resourceVersion": "7"},
        }));
        let options = options.unwrap();
        assert_eq!(options.grace_period_seconds, Some(0));
        assert_eq!(options.propagation, Some(Propagation::Foreground));
        assert!(options.dry_run);
        assert_eq!(
            (options.uid.as_deref(), options.resource_version.as_deref()),
            (Some("u"), Some("7"))
        );
    }

    #[test]
    fn rejects_invalid_delete_options() {
        for body in [
            json!({"propagationPolicy": "Never"}),
            json!({"propagationPolicy": "Orphan", "orphanDependents": true}),
            json!({"dryRun": ["Some"]}),
            json!({"kind": "Pod"}),
            json!({"gracePeriodSeconds": "soon"}),
            json!([]),
        ] {
            let read = DeleteOptions::from_json(body.clone());
            assert!(read.is_err(), "{body}");
        }
    }

    #[test]
    fn write_option_errors_match_upstream() {
        let message = |dry_run: &[&str], manager: Option<&str>, validation: &str| {
            let manager = manager.map(str::to_owned);
            let checked = WriteOptions::checked("CreateOptions", dry_run, manager, validation);
            checked.unwrap_err().message
        };
        let prefix = "CreateOptions.meta.k8s.io \"\" is invalid: ";
        for (sent, shown) in [("Some", "[\"Some\"]"), ("", "[\"\"]")] {
            let error = format!("dryRun: Unsupported value: {shown}: supported values: \"All\"");
            assert_eq!(message(&[sent], None, ""), format!("{prefix}{error}"));
        }
        let both = message(&[], Some("\0"), "x");
        assert!(both.starts_with(&format!("{prefix}[fieldManager: Invalid value")), "{both}");
        let none: &[&str] = &[];
        let options = WriteOptions::checked("CreateOptions", none, None, "Strict").unwrap();
        assert_eq!((options.dry_run, options.field_validation), (false, FieldValidation::Strict));
    }
}
