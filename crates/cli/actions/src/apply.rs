//! Server-side apply of manifests, optionally only if the cluster is still in the state that a plan was based on.

use anyhow::{Context, Result, bail};
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::json::text;
use kontiki_client::manifests::{Index, planned};
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use serde_json::{Value, json};

/// Attempts per object of a plan, where concurrent status updates cause conflicts.
const MAX_ATTEMPTS: usize = 20;

/// Applies the objects in order, up to the first error, and reports the name and the outcome of each. With the index of a plan,
/// nothing is applied if the objects have changed since.
pub async fn apply(
    objects: &mut ObjectClient,
    manifests: &[Value],
    namespace: &str,
    plan_index: Option<&str>,
    mut report: impl FnMut(&str, &str),
) -> Result<()> {
    let mut planned_state = vec![None; manifests.len()];
    if let Some(expected) = plan_index {
        let (index, found) = Index::compute(objects, manifests, namespace).await?;
        if index != expected {
            let message = format!(
                "the objects have changed since plan {expected}, so nothing was applied; run `kontiki plan` again"
            );
            return Err(with_reason(Reason::Conflict, message));
        }
        planned_state = found.into_iter().map(Some).collect();
    }
    for (manifest, planned_state) in manifests.iter().zip(planned_state) {
        if objects.resource_of(manifest).is_err() {
            // An earlier manifest may have defined the kind.
            objects.refresh_discovery().await?;
        }
        let resource = objects.resource_of(manifest)?;
        let path = objects.path_of(manifest, namespace)?;
        let outcome = apply_one(objects, manifest, &path, planned_state).await;
        let name = format!(
            "{}/{}",
            resource.plural,
            text(&manifest["metadata"]["name"])
        );
        report(&name, outcome.with_context(|| name.clone())?);
    }
    Ok(())
}

/// Applies one object. If `planned_state` is set, the stored object must still match it.
async fn apply_one(
    objects: &ObjectClient,
    manifest: &Value,
    path: &str,
    planned_state: Option<Option<Value>>,
) -> Result<&'static str> {
    for _ in 0..MAX_ATTEMPTS {
        let current = objects.get(path).await?;
        let mut manifest = manifest.clone();
        if let Some(planned_state) = &planned_state {
            if current.as_ref().map(planned) != planned_state.as_ref().map(planned) {
                bail!("the object has changed since the plan; run `kontiki plan` again");
            }
            if let Some(current) = &current {
                let version = &current["metadata"]["resourceVersion"];
                manifest["metadata"]["resourceVersion"] = json!(version);
            }
        }
        let response = objects.apply_at(path, &manifest, "").await?;
        if response.code == 409 && planned_state.is_some() {
            continue; // A concurrent write, which may only have changed the status.
        }
        let applied = secrets::mask_error(response.json(), &manifest)?;
        return Ok(match current {
            None => "created",
            Some(current) if planned(&current) == planned(&applied) => "unchanged",
            Some(_) => "configured",
        });
    }
    bail!("the object kept changing during {MAX_ATTEMPTS} attempts to apply it")
}
