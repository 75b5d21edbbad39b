//! `kontiki undo KIND/NAME`: restores an earlier version of an object, even of a deleted one. It is an ordinary write through
//! the API: it needs the same rights, passes admission, fails if somebody else has changed the object in the meantime, and can
//! itself be undone.

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::history::Of;
use crate::objects::MANAGER;
use crate::secrets;
use crate::versions::{Change, Version};

/// Make an object what it was before its last change, or at a revision.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    of: Of,
    /// The revision to restore, from `kontiki history` [default: the version before this one]
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Let the server check the change without making it
    #[arg(long)]
    dry_run: bool,
}

/// Writes the older version.
pub async fn run(args: Args) -> Result<()> {
    let (mut objects, subject, history) = args.of.read().await?;
    let (now, older) = history.versions.split_last().expect("there is a version");
    let wanted = match args.to {
        Some(revision) => history.at(revision)?,
        // Of what is gone, the tombstone holds what it was.
        None if now.change == Change::Deleted => now,
        None => older
            .last()
            .context("history knows no version before this one")?,
    };
    let query = if args.dry_run { "&dryRun=All" } else { "" };
    let query = format!("?fieldManager={MANAGER}{query}");
    let was = wanted.revision;
    let (answer, done) = match (now.change, wanted.change) {
        (Change::Deleted, _) => {
            let path = subject.resource.path(&subject.namespace, "");
            let object = again(wanted);
            (
                objects
                    .send("POST", &(path + &query), Some(&object))
                    .await?,
                "back",
            )
        }
        (_, Change::Deleted) => {
            bail!("it was deleted at revision {was}: `kubectl delete` does that")
        }
        _ => {
            let path = subject.path();
            let object = changed_back(now, wanted);
            (
                objects.send("PUT", &(path + &query), Some(&object)).await?,
                "as it was",
            )
        }
    };
    let written = secrets::mask_error(answer.json(), &wanted.object)?;
    let (kind, name) = (&subject.resource.plural, &subject.name);
    match written["metadata"]["resourceVersion"].as_str() {
        Some(revision) if !args.dry_run => {
            println!("{kind}/{name} is {done} at revision {was}, now revision {revision}");
        }
        _ => println!("{kind}/{name} would be {done} at revision {was}; nothing is changed"),
    }
    Ok(())
}

/// The present object with the content of an older one.
fn changed_back(now: &Version, wanted: &Version) -> Value {
    let mut object = wanted.content();
    if !now.object["status"].is_null() {
        object["status"] = now.object["status"].clone();
    }
    for kept in ["uid", "resourceVersion", "creationTimestamp", "generation"] {
        object["metadata"][kept] = now.object["metadata"][kept].clone();
    }
    // What controllers noted meanwhile is true of the present.
    let (all, own) = (&now.object["metadata"]["annotations"], now.content());
    for (name, value) in all.as_object().into_iter().flatten() {
        if own["metadata"]["annotations"][name].is_null() {
            object["metadata"]["annotations"][name] = value.clone();
        }
    }
    object
}

/// A new object with the content of one that is gone.
fn again(wanted: &Version) -> Value {
    let mut object = wanted.content();
    // Finalizers and owners belonged to the life that is over.
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("finalizers");
        metadata.remove("ownerReferences");
    }
    if object["kind"] == "Pod"
        && let Some(spec) = object["spec"].as_object_mut()
    {
        spec.remove("nodeName");
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version(revision: u64, object: Value) -> Version {
        Version {
            revision,
            change: Change::Changed,
            object,
        }
    }

    #[test]
    fn an_older_content_keeps_identity_status_and_notes_of_the_present() {
        let theirs = json!([{"manager": "kube-controller-manager",
            "fieldsV1": {"f:metadata": {"f:annotations": {"f:revision": {}}}}}]);
        let old = version(
            3,
            json!({"kind": "Deployment", "spec": {"replicas": 1}, "status": {"replicas": 1},
            "metadata": {"name": "web", "uid": "u", "resourceVersion": "3", "managedFields": theirs,
                "annotations": {"revision": "1", "note": "old"}}}),
        );
        let now = version(
            9,
            json!({"kind": "Deployment", "spec": {"replicas": 5}, "status": {"replicas": 4},
            "metadata": {"name": "web", "uid": "u", "resourceVersion": "9", "managedFields": theirs,
                "annotations": {"revision": "2", "note": "new"}}}),
        );
        let object = changed_back(&now, &old);
        assert_eq!(object["spec"]["replicas"], 1);
        assert_eq!(object["status"]["replicas"], 4);
        assert_eq!(object["metadata"]["resourceVersion"], "9");
        let annotations = json!({"revision": "2", "note": "old"});
        assert_eq!(object["metadata"]["annotations"], annotations);
    }

    #[test]
    fn what_is_gone_comes_back_without_its_former_life() {
        let pod = json!({"kind": "Pod", "spec": {"nodeName": "n1", "containers": []},
            "metadata": {"name": "p", "uid": "u", "finalizers": ["x"], "labels": {"a": "b"}}});
        let object = again(&version(1, pod));
        let fresh = json!({"kind": "Pod", "spec": {"containers": []},
            "metadata": {"name": "p", "labels": {"a": "b"}}});
        assert_eq!(object, fresh);
    }
}
