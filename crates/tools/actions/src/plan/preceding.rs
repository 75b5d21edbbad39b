//! Makes dry runs of objects that need an earlier object of the same plan: a namespace, a
//! CustomResourceDefinition, a ServiceAccount, a class or a role. The earlier object does not exist
//! yet, so the server rejects the dry run although the real apply would succeed.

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

/// The references from a pod's spec to objects that must exist. Each entry has the field names, the
/// kind of the object, and the words with which admission reports it as missing.
const POD_REFERENCES: [(&[&str], &str, &str); 3] = [
    (&["serviceAccountName", "serviceAccount"], "ServiceAccount", MISSING_SERVICE_ACCOUNT),
    (&["priorityClassName"], "PriorityClass", MISSING_PRIORITY_CLASS),
    (&["runtimeClassName"], "RuntimeClass", MISSING_RUNTIME_CLASS),
];
/// The objects of a namespace that does not exist yet are validated in this namespace.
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

    /// Validates the rest of a new object whose dry run was rejected. Repeats the dry run without
    /// the references to objects that the plan has yet to create.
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
        // The dry run may have used the stand-in namespace. A rejection by its quotas, policies,
        // rights or objects says nothing about the new namespace.
        let applies_in_any_namespace = rejection.is_malformed
            || rejection.is_invalid()
            || POD_REFERENCES.iter().any(|(.., words)| rejection.message.contains(words));
        Ok(if applies_in_any_namespace || !is_moved {
            Verdict::Rejected(rejection)
        } else {
            Verdict::Unchecked
        })
    }

    /// Rejects a pod in a new namespace if its ServiceAccount will not exist. A new namespace has
    /// only the account `default` and the accounts that the plan creates.
    fn missing_account(&self, pod: &Value) -> Option<Rejection> {
        if !is_pod(pod) {
            return None;
        }
        let name = pod["spec"].get("serviceAccountName")?;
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
