//! Restores the objects that were deleted together with a namespace or a CustomResourceDefinition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Service;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_base::retry::{Policy, poll_until};
use kontiki_base::status::Reason;
use kontiki_client::error::reason_of;
use kontiki_client::history::Version;
use kontiki_client::history::persistent::{self, Change};
use kontiki_client::json::{text, true_condition};
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::Decode as _;
use serde::Serialize;
use serde_json::Value;

use super::recreate::{fresh, is_kind, recreate};
use super::write;

/// Restored first and in this order, because pods need them or must not run without them.
const FIRST: [&str; 8] = [
    "serviceaccounts",
    "roles.rbac.authorization.k8s.io",
    "rolebindings.rbac.authorization.k8s.io",
    "networkpolicies.networking.k8s.io",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services",
];
/// Restored last: a new quota refuses everything that it limits until its usage has been counted.
const LAST: [&str; 2] = ["pods", "resourcequotas"];
/// How often, and at which interval, to check whether a CustomResourceDefinition is established.
const ESTABLISH_CHECKS: u32 = 300;
const ESTABLISH_PERIOD: Duration = Duration::from_millis(100);

/// The result of restoring one object.
#[derive(Debug, Serialize)]
pub struct Content {
    /// `RESOURCE/NAME`.
    pub object: String,
    pub namespace: String,
    pub outcome: RestoreOutcome,
    /// How the restored object differs from the deleted one, or why the object was not restored.
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum RestoreOutcome {
    Restored,
    /// Restoring it would be wrong, or is unnecessary.
    Skipped,
    Failed,
}

/// The objects of a restored namespace or CustomResourceDefinition.
#[derive(Debug, Default)]
pub struct Contents {
    /// Without the objects that the cluster makes by itself.
    pub objects: Vec<Content>,
    /// The number of objects that the history no longer has, or that the user may not read.
    pub n_missing: u64,
}

impl Contents {
    /// An error message if some objects should have been restored, but were not.
    pub fn failure(&self) -> Option<String> {
        let failed = self.objects.iter().filter(|it| it.outcome == RestoreOutcome::Failed);
        let mut reasons = Vec::new();
        if let n_failed @ 1.. = failed.count() {
            reasons.push(format!("{n_failed} failed"));
        }
        if let n_missing @ 1.. = self.n_missing {
            reasons.push(format!(
                "{n_missing} did not fit into the history, or you may not read them"
            ));
        }
        let reasons = reasons.join(", and ");
        (!reasons.is_empty()).then(|| format!("not all objects can be brought back: {reasons}"))
    }
}

/// Restores the objects that were deleted together with the object at `path`, which must exist
/// again. Objects that exist are left alone. A dry run only lists the objects, because the server
/// cannot check them while their namespace or definition is missing.
pub(super) async fn restore(
    objects: &ObjectClient,
    path: &str,
    deletion: &Version,
    is_dry_run: bool,
) -> Result<Contents> {
    if deletion.n_contents == 0 {
        return Ok(Contents::default());
    }
    let is_namespace = is_kind(&deletion.object, "v1", "Namespace");
    if !is_namespace && !is_dry_run {
        wait_until_established(objects, path).await?;
    }
    let changes = persistent::contents(objects, deletion.revision).await?;
    let mut restorer = Restorer {
        objects,
        is_dry_run,
        selecting_services: BTreeSet::new(),
        contents: Contents {
            objects: Vec::new(),
            n_missing: deletion.n_contents.saturating_sub(changes.len() as u64),
        },
    };
    let mut by_resource = BTreeMap::<_, Vec<&Change>>::new();
    for change in &changes {
        let order = (rank(&change.resource), &change.resource);
        by_resource.entry(order).or_default().push(change);
    }
    for changes in by_resource.into_values() {
        let namespace = if is_namespace { &*changes[0].namespace } else { "" };
        match changes[0].collection(namespace) {
            Some(collection) => restorer.restore_all(&collection, &changes).await?,
            None if is_dry_run && !is_namespace => {
                changes
                    .iter()
                    .for_each(|it| restorer.report(it, RestoreOutcome::Restored, Vec::new()));
            }
            None => {
                let note = "the cluster does not serve this kind. Restore its \
                    CustomResourceDefinition first.";
                changes.iter().for_each(|it| {
                    restorer.report(it, RestoreOutcome::Failed, vec![note.to_owned()])
                });
            }
        }
    }
    Ok(restorer.contents)
}

fn rank(resource: &str) -> usize {
    let position = |list: &[&str]| list.iter().position(|it| *it == resource);
    position(&FIRST).unwrap_or_else(|| FIRST.len() + position(&LAST).map_or(0, |idx| idx + 1))
}

async fn wait_until_established(objects: &ObjectClient, path: &str) -> Result<()> {
    let policy = Policy::attempts(ESTABLISH_CHECKS).with_delay(ESTABLISH_PERIOD);
    let check = || async {
        let definition = objects.get(path).await?.unwrap_or_default();
        anyhow::Ok(true_condition(&definition, "Established").map(drop))
    };
    poll_until(policy, check).await?.context(
        "the CustomResourceDefinition did not become established. See its status for the reason.",
    )
}

struct Restorer<'a> {
    objects: &'a ObjectClient,
    is_dry_run: bool,
    /// The Services whose Endpoints a controller maintains.
    selecting_services: BTreeSet<String>,
    contents: Contents,
}

impl Restorer<'_> {
    /// Restores the objects of one resource.
    async fn restore_all(&mut self, collection: &str, changes: &[&Change]) -> Result<()> {
        let kept = persistent::items_at(self.objects, collection, changes[0].revision).await?;
        let by_key: BTreeMap<_, _> =
            kept.iter().map(|it| ((&it.change.namespace, &it.change.name), it)).collect();
        for change in changes {
            let item = by_key.get(&(&change.namespace, &change.name));
            match item.zip(change.collection(&change.namespace)) {
                Some((item, collection)) => {
                    self.restore_one(&collection, change, &item.before.object).await;
                }
                None => self.contents.n_missing += 1,
            }
        }
        Ok(())
    }

    async fn restore_one(&mut self, collection: &str, change: &Change, deleted: &Value) {
        let name = change.name.as_str();
        match change.resource.as_str() {
            "services" if selects_pods(deleted) => {
                self.selecting_services.insert(name.to_owned());
            }
            "endpoints" if self.selecting_services.contains(name) => return,
            "configmaps" if name == "kube-root-ca.crt" => return,
            _ => {}
        }
        if let Some(reason) = reason_to_skip(deleted) {
            self.report(change, RestoreOutcome::Skipped, vec![reason]);
            return;
        }
        if self.is_dry_run {
            self.report(change, RestoreOutcome::Restored, Vec::new());
            return;
        }
        let (outcome, notes) = match recreate(self.objects, collection, deleted, false).await {
            Ok(recreated) => (RestoreOutcome::Restored, recreated.notes),
            Err(error) if reason_of(&error) != Reason::Conflict => {
                (RestoreOutcome::Failed, vec![format!("{error:#}")])
            }
            Err(_) => match self.replace_default_account(collection, change, deleted).await {
                Ok(true) => (RestoreOutcome::Restored, Vec::new()),
                Ok(false) => {
                    (RestoreOutcome::Skipped, vec!["the object already exists".to_owned()])
                }
                Err(error) => (RestoreOutcome::Failed, vec![format!("{error:#}")]),
            },
        };
        self.report(change, outcome, notes);
    }

    /// Restores the content, such as pull secrets, of the `default` ServiceAccount, which a
    /// controller adds to each new namespace. Returns false for any other object, and if somebody
    /// has already changed the account.
    async fn replace_default_account(
        &self,
        collection: &str,
        change: &Change,
        deleted: &Value,
    ) -> Result<bool> {
        if change.title() != "serviceaccounts/default" {
            return Ok(false);
        }
        let path = format!("{collection}/default");
        let current = self.objects.get(&path).await?.unwrap_or_default();
        let untouched = serde_json::json!({"apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": {"name": "default", "namespace": change.namespace}});
        if fresh(&current, &mut Vec::new()) != untouched {
            return Ok(false);
        }
        let mut account = fresh(deleted, &mut Vec::new());
        account["metadata"]["resourceVersion"] = Meta::new(&current).resource_version().into();
        write(self.objects, "PUT", &path, &account, false).await?;
        Ok(true)
    }

    fn report(&mut self, change: &Change, outcome: RestoreOutcome, notes: Vec<String>) {
        self.contents.objects.push(Content {
            object: change.title(),
            namespace: change.namespace.clone(),
            outcome,
            notes,
        });
    }
}

fn selects_pods(service: &Value) -> bool {
    let selector = Service::decode(service).ok().and_then(|it| it.spec?.selector);
    selector.is_some_and(|it| !it.is_empty())
}

/// Why an object is skipped, if it is. The user can still restore such an object by name.
fn reason_to_skip(deleted: &Value) -> Option<String> {
    let owners = Meta::new(deleted).owners();
    if let Some(owner) = owners.iter().find(|it| it["controller"] == true) {
        let kind = text(&owner["kind"]);
        let name = text(&owner["name"]);
        return Some(format!("the {kind} {name} created this object, and manages it"));
    }
    let has_ended = if is_kind(deleted, "batch/v1", "Job") {
        ["Complete", "Failed"].iter().any(|it| true_condition(deleted, it).is_some())
    } else {
        is_kind(deleted, "v1", "Pod") && deleted.phase().is_terminal()
    };
    has_ended.then(|| "the object had finished, and would run again if it were restored".to_owned())
}
