//! Dry runs of objects that need an earlier object of the same plan: a namespace, a kind, an
//! account, a class or a role. The earlier object does not exist yet, so the server rejects a dry
//! run that it would accept during the apply.

use anyhow::Result;
use k8s_openapi::api::rbac::v1::RoleRef;
use kontiki_apimachinery::messages::{
    MISSING_PRIORITY_CLASS, MISSING_RUNTIME_CLASS, MISSING_SERVICE_ACCOUNT,
};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::json::from_value;
use kontiki_base::status::Details;
use kontiki_client::json::text;
use kontiki_client::objects::ObjectClient;
use serde_json::Value;

use super::changes::{Action, Change};
use crate::apply::messages::Rejection;
use crate::apply::request::{Answer, Request};
use crate::apply::target::{self, Endpoint};

/// The fields of a pod's spec that name an object which must exist: its kind, and how admission
/// says that it is missing.
const POD_REFERENCES: [(&[&str], &str, &str); 3] = [
    (&["serviceAccountName", "serviceAccount"], "ServiceAccount", MISSING_SERVICE_ACCOUNT),
    (&["priorityClassName"], "PriorityClass", MISSING_PRIORITY_CLASS),
    (&["runtimeClassName"], "RuntimeClass", MISSING_RUNTIME_CLASS),
];
/// The namespace in which the objects of a new one are validated.
const STAND_IN_NAMESPACE: &str = "default";

/// The changes that come before an object.
#[derive(Clone, Copy)]
pub(super) struct PrecedingChanges<'a>(pub &'a [Change]);

pub(super) enum Verdict {
    /// The object as it would be stored.
    Accepted(Value),
    /// The server cannot check the whole object yet, and has found no fault in the rest.
    Unchecked,
    Rejected(Rejection),
}

impl PrecedingChanges<'_> {
    /// Whether the plan creates the object of this kind and name that an object in `namespace`
    /// refers to.
    pub fn creates(&self, kind: &str, name: &str, namespace: &str) -> bool {
        self.0.iter().filter(|it| it.action == Action::Create).any(|change| {
            let meta = Meta::new(&change.new);
            change.new["kind"] == kind
                && meta.name() == name
                && ["", namespace].contains(&meta.namespace())
        })
    }

    /// Whether the plan creates or changes the definition of an object's kind.
    pub fn defines(&self, object: &Value) -> bool {
        self.0.iter().any(|it| it.is_write() && target::defines(&it.new, object))
    }

    /// Sends the request of an apply as a dry run, and returns the verdict with the warnings.
    pub async fn dry_run(
        &self,
        objects: &ObjectClient,
        endpoint: &Endpoint,
        manifest: &Value,
        current: Option<&Value>,
    ) -> Result<(Verdict, Vec<String>)> {
        if !endpoint.is_served {
            return Ok((Verdict::Unchecked, Vec::new()));
        }
        let Answer { result, warnings } =
            Request::new(manifest, current).send(objects, endpoint, true).await?;
        let verdict = match result {
            Ok(new) if !self.defines(manifest) => Verdict::Accepted(new),
            // The new definition may have other fields, defaults and rules.
            Ok(_) => Verdict::Unchecked,
            Err(it) if matches!(it.code, 400 | 422) && self.defines(manifest) => Verdict::Unchecked,
            Err(it) if self.creates_role(manifest, &it) => Verdict::Unchecked,
            Err(it) if current.is_some() => Verdict::Rejected(it),
            Err(it) => self.check_the_rest(objects, endpoint, manifest, it).await?,
        };
        Ok((verdict, warnings))
    }

    /// Whether a binding was only rejected because the plan has yet to create its role. Unless a
    /// user may bind any role, the server reads the role to compare its rules with the user's
    /// permissions.
    fn creates_role(&self, binding: &Value, rejection: &Rejection) -> bool {
        from_value::<RoleRef>(&binding["roleRef"]).is_ok_and(|role| {
            rejection.is_not_found(&role.name)
                && self.creates(&role.kind, &role.name, Meta::new(binding).namespace())
        })
    }

    /// Repeats the dry run of a new object without each reference that fails only because the plan
    /// has yet to create its target.
    async fn check_the_rest(
        &self,
        objects: &ObjectClient,
        endpoint: &Endpoint,
        manifest: &Value,
        mut rejection: Rejection,
    ) -> Result<Verdict> {
        let mut stand_in = manifest.clone();
        let mut endpoint = endpoint.clone();
        let namespace = Meta::new(manifest).namespace();
        if rejection.code == 404 && self.creates("Namespace", namespace, "") {
            endpoint.move_to(STAND_IN_NAMESPACE);
            stand_in["metadata"]["namespace"] = STAND_IN_NAMESPACE.into();
            if let Some(missing) = self.missing_account(manifest) {
                return Ok(Verdict::Rejected(missing));
            }
            remove_fields(&mut stand_in, POD_REFERENCES[0].0);
        } else if !self.remove_reference(&mut stand_in, &rejection) {
            return Ok(Verdict::Rejected(rejection));
        }
        let is_moved = Meta::new(&stand_in).namespace() != namespace;
        // Each round removes one of the references.
        loop {
            rejection =
                match Request::new(&stand_in, None).send(objects, &endpoint, true).await?.result {
                    Ok(_) => return Ok(Verdict::Unchecked),
                    Err(rejection) => rejection,
                };
            if !self.remove_reference(&mut stand_in, &rejection) {
                break;
            }
        }
        // The quotas, policies, rights and objects of another namespace say nothing about the new
        // one.
        let applies_in_any_namespace = rejection.is_malformed
            || rejection.is_invalid()
            || POD_REFERENCES.iter().any(|(.., words)| rejection.message.contains(words));
        Ok(if applies_in_any_namespace || !is_moved {
            Verdict::Rejected(rejection)
        } else {
            Verdict::Unchecked
        })
    }

    /// A new namespace has only the account `default`, and those that the plan creates.
    fn missing_account(&self, pod: &Value) -> Option<Rejection> {
        let name = pod["spec"].get("serviceAccountName").filter(|_| is_pod(pod))?;
        let exists = matches!(text(name), "" | "default")
            || self.creates("ServiceAccount", text(name), Meta::new(pod).namespace());
        (!exists).then(|| Rejection {
            code: 403,
            message: format!("serviceaccount {name} not found in the new namespace"),
            is_malformed: false,
            details: Details::default(),
        })
    }

    /// Removes the reference that a pod was rejected for, if the plan creates the object that it
    /// names.
    fn remove_reference(&self, pod: &mut Value, rejection: &Rejection) -> bool {
        let found = POD_REFERENCES.iter().find(|(fields, kind, words)| {
            let is_created = |field: &&str| {
                self.creates(kind, text(&pod["spec"][*field]), Meta::new(pod).namespace())
            };
            is_pod(pod) && rejection.message.contains(words) && fields.iter().any(is_created)
        });
        if let Some((fields, ..)) = found {
            remove_fields(pod, fields);
        }
        found.is_some()
    }
}

fn is_pod(object: &Value) -> bool {
    object["apiVersion"] == "v1" && object["kind"] == "Pod"
}

fn remove_fields(object: &mut Value, fields: &[&str]) {
    if is_pod(object)
        && let Some(Value::Object(spec)) = object.get_mut("spec")
    {
        spec.retain(|name, _| !fields.contains(&name.as_str()));
    }
}
