//! Decides for each chosen object what its copy looks like, when it is written, and whether it is
//! written at all.

mod adapt;

use std::collections::BTreeSet;

use kontiki_apimachinery::meta::group_of;
use kontiki_client::json::{items, text};
use serde_json::Value;

use self::adapt::Adapter;
use crate::Options;
use crate::findings::{Findings, Topic};
use crate::object::{
    ADMISSION, CLAIM, CRD, JOB, NAMESPACE, Object, REGISTRATION, SERVICE, STORAGE_CLASS,
};
use crate::record::{Action, Conflict, SOURCE_UID};
use crate::select::Selection;
use crate::target::Target;

/// The stages of an import, in order. Objects that a controller generates are written before their
/// owner, so that the controller finds them and creates no others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Definitions,
    /// Includes the Services that keep their node ports.
    Configuration,
    /// Objects that need earlier ones: claims need their classes, and tokens their accounts. A
    /// Service that needs a new node port comes here too, so that it does not take the port that
    /// another Service keeps. The files of claims are copied after this stage.
    Dependents,
    /// The workloads of operators, and the Jobs of CronJobs.
    OwnedWorkloads,
    CustomResources,
    /// Includes the operators, which thus find their resources complete.
    Workloads,
    /// Webhooks, policies, quotas and aggregated APIs would refuse the other objects.
    Admission,
}

impl Stage {
    pub const ALL: [Self; 7] = [
        Self::Definitions,
        Self::Configuration,
        Self::Dependents,
        Self::OwnedWorkloads,
        Self::CustomResources,
        Self::Workloads,
        Self::Admission,
    ];

    fn of(object: &Object, desired: &Value) -> Self {
        match object.kind() {
            NAMESPACE | CRD => Self::Definitions,
            CLAIM => Self::Dependents,
            SERVICE if adapt::needs_node_port(desired) => Self::Dependents,
            (ADMISSION | REGISTRATION, _) | ("", "ResourceQuota") => Self::Admission,
            _ if object.is_token_secret() => Self::Dependents,
            _ if object.is_custom() => Self::CustomResources,
            _ if !object.has_pods() => Self::Configuration,
            _ if object.owners().is_empty() => Self::Workloads,
            _ => Self::OwnedWorkloads,
        }
    }
}

pub struct Item<'a> {
    pub source: &'a Object,
    /// The object that the target has in its place.
    pub existing: Option<&'a Object>,
    /// The copy without its status, owners, finalizers and field managers.
    pub desired: Value,
    /// The status that the copy must get, because no controller can derive it.
    pub status: Option<Value>,
    /// The references to those owners that are imported too.
    pub owners: Vec<&'a Value>,
    pub managed_fields: Vec<&'a Value>,
    pub stage: Stage,
    pub action: Action,
}

pub struct Plan<'a> {
    pub items: Vec<Item<'a>>,
    pub findings: Findings,
    /// Whether objects may be missing because a request to either cluster has failed.
    pub is_incomplete: bool,
}

impl<'a> Plan<'a> {
    pub fn new(selection: &Selection<'a>, target: &'a Target, options: &Options) -> Self {
        let mut findings = Findings::default();
        let (objects, is_incomplete) = importable(selection, target, &mut findings);
        let uids: BTreeSet<&str> = objects.iter().map(|it| it.uid()).collect();
        let converted: BTreeSet<_> = objects
            .iter()
            .filter(|it| has_conversion_webhook(it))
            .filter_map(|it| it.defined_kind())
            .collect();
        let adapter = Adapter::new(&objects, target, options);
        let mut items = Vec::new();
        for &source in &objects {
            let desired = adapter.adapt(source, &mut findings);
            let existing = target.objects.get(&source.key);
            let action = existing.map_or(Action::Create, |existing| {
                Action::decide(&desired, source.uid(), existing, options.overwrite)
            });
            if let Action::Keep(conflict) = action {
                report_conflict(source, conflict, &mut findings);
            }
            let (owners, lost): (Vec<&Value>, Vec<&Value>) =
                source.meta().owners().iter().partition(|it| uids.contains(text(&it["uid"])));
            if !lost.is_empty() {
                findings.add(
                    Topic::Operator,
                    &source.key,
                    "An owner of this object is not imported, so the copy is not deleted together \
                     with its owner.",
                    "Delete the copy yourself when it is no longer needed.",
                );
            }
            items.push(Item {
                source,
                existing,
                status: status(source),
                owners,
                managed_fields: managed_fields(source, converted.contains(&source.kind())),
                stage: Stage::of(source, &desired),
                desired,
                action,
            });
        }
        items.sort_by(|a, b| (a.stage, &a.source.key).cmp(&(b.stage, &b.source.key)));
        Self { items, findings, is_incomplete }
    }
}

fn has_conversion_webhook(object: &Object) -> bool {
    let conversion = object.definition().and_then(|it| it.conversion.as_ref());
    conversion.is_some_and(|it| it.strategy == "Webhook")
}

/// Leaves out the objects that the target cannot store, and the definitions and classes of which
/// it has its own. Also returns whether a failed discovery has left out any object.
fn importable<'a>(
    selection: &Selection<'a>,
    target: &Target,
    findings: &mut Findings,
) -> (Vec<&'a Object>, bool) {
    let definitions = selection.objects.iter().filter(|it| it.kind() == CRD);
    let defined: BTreeSet<_> = definitions
        .filter(|it| !target.objects.contains_key(&it.key))
        .filter_map(|it| it.defined_kind())
        .collect();
    let mut objects = Vec::new();
    let mut is_incomplete = false;
    for &object in &selection.objects {
        let is_provided = matches!(object.kind(), STORAGE_CLASS | CRD)
            && (object.kind() == STORAGE_CLASS || object.key.name.ends_with(".k8s.io"))
            && target
                .objects
                .get(&object.key)
                .is_some_and(|it| it.annotation(SOURCE_UID).is_none());
        if !defined.contains(&object.kind()) && !target.served.contains(&object.resource) {
            let kind = &object.key.kind;
            let version = &object.resource.api_version;
            let failure = target.unavailable.iter().find(|it| group_of(&it.0) == object.key.group);
            if let Some((failed, error)) = failure {
                let problem = format!(
                    "{kind} is not imported, because the discovery of {failed} failed here: \
                     {error:#}."
                );
                let remedy =
                    "Import again once `kubectl get apiservices` shows that API as available.";
                findings.add(Topic::Api, &object.key, &problem, remedy);
                is_incomplete = true;
                continue;
            }
            let remedy = match object.key.group.as_str() {
                "traefik.io" | "traefik.containo.us" => {
                    "Replace the object with an Ingress or an HTTPRoute, or install Traefik here \
                     and import again."
                }
                "helm.cattle.io" => {
                    "The chart's release is imported. Run `helm upgrade` from now on."
                }
                _ => {
                    "Install the add-on that defines this kind and import again, or use a stable \
                     API."
                }
            };
            let problem = format!("{kind} in {version} is not served here, and is not imported.");
            findings.add(Topic::Api, &object.key, &problem, remedy);
        } else if !is_provided {
            objects.push(object);
        }
    }
    (objects, is_incomplete)
}

fn report_conflict(object: &Object, conflict: Conflict, findings: &mut Findings) {
    const OVERWRITE: &str = "Add --overwrite to replace it with the original.";
    let (problem, remedy) = match conflict {
        Conflict::NotImported => {
            ("This cluster has another object of that name, which is kept.", OVERWRITE)
        }
        Conflict::Edited => ("The copy was changed in this cluster, and is kept.", OVERWRITE),
        Conflict::Stopped => {
            ("The original is scaled to zero or suspended, and the copy keeps running.", OVERWRITE)
        }
        Conflict::JobFinished => (
            "The Job has finished in the old cluster since it was imported.",
            "Delete the copy, so that it does not run, and import again.",
        ),
    };
    findings.add(Topic::Conflict, &object.key, problem, remedy);
}

fn status(object: &Object) -> Option<Value> {
    let status = object.json.get("status").filter(|it| it.is_object())?;
    if object.kind() == JOB && object.is_finished() {
        Some(adapt::finished_job_status(status))
    } else {
        object.is_custom().then(|| status.clone())
    }
}

/// The copy keeps the original's field managers, so that a later server-side apply by Helm or an
/// operator neither conflicts with the import nor leaves behind fields that it has dropped. Entries
/// in another version are left out if converting them would need a webhook.
fn managed_fields(object: &Object, has_conversion_webhook: bool) -> Vec<&Value> {
    items(&object.json["metadata"]["managedFields"])
        .iter()
        .filter(|it| it["subresource"] != "status")
        .filter(|it| !has_conversion_webhook || it["apiVersion"] == object.json["apiVersion"])
        .collect()
}
