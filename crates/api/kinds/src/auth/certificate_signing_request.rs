//! CertificateSigningRequest: admission, which records the requester, and table columns.
//!
//! The spec is immutable. Approval and the issued certificate are written through separate
//! subresources, so that RBAC can grant them to different users.

pub mod pem;
mod validate;

use std::collections::HashMap;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kontiki_apimachinery::certificates::GATEWAYS;
use kontiki_apimachinery::json::{Fields, ensure_object, is_unset, list, object_mut, text};
use kontiki_apimachinery::{names, time};
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource, copy_field};
use kontiki_scheme::table;
use serde_json::{Value, json};
pub(crate) use validate::validate_signer_name;

/// The signer of client certificates for the API server.
pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// The superuser group.
const MASTERS: &str = "system:masters";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "certificatesigningrequest",
    short_names: &["csr"],
    namespaced: false,
    subresources: &[Subresource::Approval, Subresource::Status],
    columns: &[
        Column::NAME,
        Column::AGE,
        Column::text(
            "SignerName",
            "signerName indicates the requested signer, and is a qualified name.",
        ),
        Column::text("Requestor", "The user who requested the certificate."),
        Column::text(
            "RequestedDuration",
            "expirationSeconds is the requested duration of validity of the issued certificate.",
        ),
        Column::text(
            "Condition",
            "conditions applied to the request. Known conditions are \"Approved\", \"Denied\", and \"Failed\".",
        ),
    ],
    selectable: &["spec.signerName"],
    name_rule: names::path_segment,
    hooks: Hooks {
        admit,
        prepare_create,
        prepare_update: |new, old| copy_field(new, old, "spec"),
        prepare_status,
        prepare_approval,
        validate: validate::validate,
        validate_status: validate::validate_status,
        validate_approval: validate::validate_approval,
        row,
        fields: |request| vec![("spec.signerName", text(request, "/spec/signerName").to_owned())],
        ..Hooks::NONE
    },
    ..BuiltIn::new::<CertificateSigningRequest>()
});

/// Records the authenticated requester on create, and sets condition timestamps on status and
/// approval updates.
fn admit(
    new: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    match (old, admission.subresource) {
        (None, _) => {
            set_requester(ensure_object(object_mut(new), "spec"), admission);
            restrict_subject(new)
        }
        (Some(old), Some(Subresource::Status | Subresource::Approval)) => {
            set_condition_timestamps(new, old, admission.now);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn set_requester(spec: &mut Fields, admission: &AdmissionContext<'_>) {
    for field in ["username", "uid", "groups", "extra"] {
        spec.remove(field);
    }
    let requester = &admission.requester;
    for (field, value) in [("username", requester.name), ("uid", requester.uid)] {
        if !value.is_empty() {
            spec.insert(field.to_owned(), value.into());
        }
    }
    if !requester.groups.is_empty() {
        spec.insert("groups".to_owned(), json!(requester.groups));
    }
    if let Some(extra) = requester.extra.filter(|extra| !extra.is_empty()) {
        spec.insert("extra".to_owned(), json!(extra));
    }
}

/// Denies client certificates for the groups `MASTERS` (upstream's CertificateSubjectRestriction
/// plugin) and `GATEWAYS`.
fn restrict_subject(request: &Value) -> Result<(), Denied> {
    if text(request, "/spec/signerName") != CLIENT_SIGNER {
        return Ok(());
    }
    let Ok(organizations) = pem::organizations(text(request, "/spec/request")) else {
        // Validation rejects a request that does not parse.
        return Ok(());
    };
    match organizations.iter().find(|group| [MASTERS, GATEWAYS].contains(&group.as_str())) {
        Some(group) => {
            Err(Denied(format!("use of {CLIENT_SIGNER} signer with {group} group is not allowed")))
        }
        None => Ok(()),
    }
}

fn set_condition_timestamps(new: &mut Value, old: &Value, now: &str) {
    // Reversed, so that the first of two equal conditions wins.
    let previous: HashMap<(&str, &str), &Value> = list(old, "/status/conditions")
        .iter()
        .rev()
        .map(|old| ((text(old, "/type"), text(old, "/status")), old))
        .collect();
    let conditions = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().map(object_mut) {
        if is_unset(condition, "lastUpdateTime") {
            condition.insert("lastUpdateTime".to_owned(), now.into());
        }
        if !is_unset(condition, "lastTransitionTime") {
            continue;
        }
        let field = |name: &str| condition.get(name).and_then(Value::as_str);
        let key = field("type").zip(field("status"));
        let since = key
            .and_then(|key| previous.get(&key).copied())
            .map_or("", |condition| text(condition, "/lastTransitionTime"));
        let since = Value::from(if since.is_empty() { now } else { since });
        condition.insert("lastTransitionTime".to_owned(), since);
    }
}

fn prepare_create(request: &mut Value) {
    object_mut(request).insert("status".to_owned(), json!({}));
}

fn conditions_of_type<'a>(request: &'a Value, kind: &str) -> Vec<&'a Value> {
    list(request, "/status/conditions")
        .iter()
        .filter(|condition| text(condition, "/type") == kind)
        .collect()
}

/// Restores the Approved and Denied conditions, which a signer may not change.
fn prepare_status(new: &mut Value, old: &Value) {
    for kind in ["Approved", "Denied"] {
        let previous: Vec<Value> = conditions_of_type(old, kind).into_iter().cloned().collect();
        // Validation rejects added or removed conditions.
        if previous.len() != conditions_of_type(new, kind).len() {
            continue;
        }
        let conditions = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
        let same_type = |condition: &&mut Value| condition["type"] == kind;
        for (condition, old) in conditions.into_iter().flatten().filter(same_type).zip(previous) {
            *condition = old;
        }
    }
}

/// An approval may only change `status.conditions`.
fn prepare_approval(new: &mut Value, old: &Value) {
    let conditions = new.pointer("/status/conditions").cloned();
    copy_field(new, old, "status");
    let status = ensure_object(object_mut(new), "status");
    match conditions {
        Some(conditions) => status.insert("conditions".to_owned(), conditions),
        None => status.remove("conditions"),
    };
}

fn row(request: &Value, _: u64) -> Vec<Value> {
    let duration = request.pointer("/spec/expirationSeconds").and_then(Value::as_i64).map_or_else(
        || "<none>".to_owned(),
        |seconds| time::human_duration_ms(seconds.saturating_mul(1000)),
    );
    vec![
        table::text(request, "/spec/signerName", "<none>"),
        text(request, "/spec/username").into(),
        duration.into(),
        state(request).into(),
    ]
}

fn state(request: &Value) -> String {
    let has = |kind: &str| !conditions_of_type(request, kind).is_empty();
    let decision = ["Denied", "Approved"].into_iter().find(|kind| has(kind));
    let mut state = decision.unwrap_or("Pending").to_owned();
    if has("Failed") {
        state.push_str(",Failed");
    }
    if !text(request, "/status/certificate").is_empty() {
        state.push_str(",Issued");
    }
    state
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use kontiki_scheme::admission::Requester;

    use super::*;
    use crate::testing::{FakeObjects, created};

    /// A request for `CN=system:node:n1, O=system:nodes`.
    pub(crate) const NODE_REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVI1enJ3eGh0RytZdkowCmNDd2EwTXhmRCtjbFB1NmphMndwWmErN0FNNHV0UG1HbGUyUzdzYXJ3WlJwdDVOWEFxNTRZdUNBN0kvOTVONHYKVWtjQS80d01vQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnT2xBUXduNVk5dEtuV3hYMjRFZ2R2RkxPTkNRKwp5TkxQNWFKVE9XSGNmOThDSUhNM2V1V3NwT0VXMTlVN3JrVUE2WGVqY3I2TTljU3gzbUd2dDZTRGljRU0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==";
    /// A request for `CN=root, O=system:masters`.
    const MASTERS_REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIa01JR0tBZ0VBTUNneEZ6QVZCZ05WQkFvTURuTjVjM1JsYlRwdFlYTjBaWEp6TVEwd0N3WURWUVFEREFSeQpiMjkwTUZrd0V3WUhLb1pJemowQ0FRWUlLb1pJemowREFRY0RRZ0FFemlmbVIrWmFWaGNiSlFGdjJCWk1GVFZ3CjlpSDJoeFZpOVNmZGl4d04xTDdJSU9CQ1MvY0JKQXZNbUp1VVRPZlk2Z1BEWXpXNnhpMnRYcDI5L1RlUWQ2QUEKTUFvR0NDcUdTTTQ5QkFNQ0Ewa0FNRVlDSVFEWlQ1Q21ZeGNRdElsZWNIMTRxYkRoTWVxWGI5R2pZT3FMQW9icQp6eVc3R0FJaEFNajZxOE5ncEM3bHdpR0s0cVFwcE9OaHJPcytaNWgrT0F0STZyK2twbGNDCi0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=";

    pub(crate) fn request() -> Value {
        json!({"spec": {
            "request": NODE_REQUEST, "signerName": "kubernetes.io/kubelet-serving",
            "usages": ["digital signature", "server auth"], "expirationSeconds": 3600,
        }})
    }

    #[test]
    fn admission_records_the_requester() {
        let no_objects = FakeObjects::new(Vec::new());
        let groups = ["dev".to_owned()];
        let extra = BTreeMap::from([("from".to_owned(), vec!["token".to_owned()])]);
        let admission = AdmissionContext {
            requester: Requester { name: "jane", uid: "u1", groups: &groups, extra: Some(&extra) },
            ..no_objects.admission()
        };
        let mut new = request();
        new["spec"]["username"] = json!("root");
        new["spec"]["extra"] = json!({"x": ["y"]});
        admit(&mut new, None, &admission).unwrap();
        let spec = &new["spec"];
        assert_eq!((&spec["username"], &spec["uid"]), (&json!("jane"), &json!("u1")));
        assert_eq!(spec["groups"], json!(["dev"]));
        assert_eq!(spec["extra"], json!({"from": ["token"]}));
        let new = created(&KIND, &new);
        assert_eq!(
            KIND.row(&new, 0)[2..],
            ["kubernetes.io/kubelet-serving", "jane", "60m", "Pending",]
        );
    }

    #[test]
    fn client_certificate_for_system_masters_is_denied() {
        let no_objects = FakeObjects::new(Vec::new());
        let mut new = request();
        new["spec"]["request"] = json!(MASTERS_REQUEST);
        assert!(admit(&mut new, None, &no_objects.admission()).is_ok());
        new["spec"]["signerName"] = json!(CLIENT_SIGNER);
        let message = "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed";
        let denied = admit(&mut new, None, &no_objects.admission());
        assert_eq!(denied, Err(Denied(message.to_owned())));
    }

    #[test]
    fn status_update_sets_condition_timestamps() {
        let no_objects = FakeObjects::new(Vec::new());
        let mut old = created(&KIND, &request());
        old["status"] = json!({"conditions": [{"type": "Approved", "status": "True",
            "lastUpdateTime": "2025-01-01T00:00:00Z", "lastTransitionTime": "2025-01-01T00:00:00Z"}]});
        let mut new = old.clone();
        new["status"]["conditions"] = json!([
            {"type": "Approved", "status": "True"}, {"type": "Failed", "status": "True"},
        ]);
        let admission =
            AdmissionContext { subresource: Some(Subresource::Status), ..no_objects.admission() };
        admit(&mut new, Some(&old), &admission).unwrap();
        let conditions = &new["status"]["conditions"];
        assert_eq!(conditions[0]["lastTransitionTime"], "2025-01-01T00:00:00Z");
        assert_eq!(conditions[0]["lastUpdateTime"], admission.now);
        assert_eq!(conditions[1]["lastTransitionTime"], admission.now);
        KIND.prepare_status(&mut new, &old);
        assert_eq!(new["status"]["conditions"][0], old["status"]["conditions"][0]);
        assert_eq!(state(&new), "Approved,Failed");
    }

    #[test]
    fn approval_only_changes_conditions() {
        let mut old = created(&KIND, &request());
        old["status"] = json!({"certificate": "eA=="});
        let mut new = old.clone();
        new["spec"]["signerName"] = json!("other.example/x");
        new["status"] = json!({"conditions": [{"type": "Denied", "status": "True"}]});
        KIND.prepare_approval(&mut new, &old);
        assert_eq!(new["spec"], old["spec"]);
        assert_eq!(new["status"]["certificate"], "eA==");
        assert_eq!(state(&new), "Denied,Issued");
    }
}
