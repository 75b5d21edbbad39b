//! `kontiki apply`: server-side apply of manifests, optionally only if the cluster is still in the state that a plan was based
//! on.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::plan::manifests::{self, Index, planned};
use crate::kubeconfig::Which;
use crate::objects::Objects;
use crate::secrets;

/// How often an object is retried if its status changes in the meantime.
const ATTEMPTS: usize = 20;

/// Create or change the objects in files.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Files, folders, or - for standard input
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Only apply if the objects have not changed since the plan that printed this index
    #[arg(long, value_name = "INDEX")]
    check: Option<String>,
    /// Namespace of objects that do not specify one [default: that of the kubeconfig]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    which: Which,
}

/// Applies all objects in their order.
pub async fn run(args: Args) -> Result<()> {
    let manifests = manifests::read(&args.filename)?;
    let mut objects = Objects::connect(&args.which).await?;
    let namespace = args.namespace.unwrap_or_else(|| objects.namespace.clone());
    let mut known = vec![None; manifests.len()];
    if let Some(wanted) = &args.check {
        let (index, found) = Index::of(&mut objects, &manifests, &namespace).await?;
        if index != *wanted {
            bail!(
                "the objects have changed since plan {wanted}: nothing is applied; look at `kontiki plan` again"
            );
        }
        known = found.into_iter().map(Some).collect();
    }
    for (manifest, known) in manifests.iter().zip(known) {
        if objects.of(manifest).is_err() {
            // Perhaps one of the objects before has defined the kind.
            objects = Objects::connect(&args.which).await?;
        }
        let (resource, name) = (objects.of(manifest)?, &manifest["metadata"]["name"]);
        let path = objects.path_of(manifest, &namespace)?;
        let done = one(&mut objects, manifest, &path, known).await;
        let name = format!("{}/{}", resource.plural, name.as_str().unwrap_or_default());
        println!("{name} {}", done.with_context(|| name.clone())?);
    }
    Ok(())
}

/// Applies one object; if it is `known`, only in the state in which it was seen.
async fn one(
    objects: &mut Objects,
    manifest: &Value,
    path: &str,
    known: Option<Option<Value>>,
) -> Result<&'static str> {
    for _ in 0..ATTEMPTS {
        let current = objects.get(path).await?;
        let mut manifest = manifest.clone();
        if let Some(known) = &known {
            if current.as_ref().map(planned) != known.as_ref().map(planned) {
                bail!("it has changed since the plan; look at `kontiki plan` again");
            }
            if let Some(current) = &current {
                let version = &current["metadata"]["resourceVersion"];
                manifest["metadata"]["resourceVersion"] = json!(version);
            }
        }
        let answer = objects.apply_at(path, &manifest, "").await?;
        if answer.code == 409 && known.is_some() {
            continue; // somebody wrote in between: perhaps only its status
        }
        let applied = secrets::mask_error(answer.json(), &manifest)?;
        return Ok(match current {
            None => "created",
            Some(current) if planned(&current) == planned(&applied) => "unchanged",
            Some(_) => "configured",
        });
    }
    bail!("it changes too often to be applied on the state of the plan")
}
