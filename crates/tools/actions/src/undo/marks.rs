//! Annotations in which releases, rollbacks and `kontiki compose` record what they did, so that
//! later commands such as `kontiki undo` can take it into account.

use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::{items, text};
use kontiki_client::manifests::Index;
use kontiki_client::secrets;
use kontiki_cluster_images::ClusterImage;
use kontiki_routes::ingress::maintenance::SWITCH;
use serde_json::{Value, json};

/// Set on an object that a rollback has restored. The value is the restored revision. The versions
/// between that revision and the rollback belong to a failed release.
pub const ROLLED_BACK_TO: &str = "kontiki.io/rolled-back-to";
/// Set on a restored ConfigMap or Secret of a Compose project. The value is `VERSION:DIGEST`, with
/// the [`content_version`] and a digest of the restored content. Once the content changes, the
/// digest no longer matches, and the annotation is ignored.
pub const RESTORED_VERSION: &str = secrets::RESTORED_VERSION;
/// Set on a workload that has a temporary `minReadySeconds` until its rollout has succeeded.
pub const HELD: &str = "kontiki.io/rollout-hold";
/// Set on a Job that runs a long-lived service. Such a Job is healthy without completing.
pub const LONG_RUNNING: &str = "kontiki.io/long-running";
/// Set on the pods of a Compose service. The value lists the [`content_version`] of each config and
/// secret that they mount. A mounted file never changes, so a new version needs new pods.
pub const FILE_VERSIONS: &str = "kontiki.io/compose-files";
/// Set on the pods of a Compose service. For each image that the pods refer to by a tag, the value
/// lists the image's ID. A new image under the same tag therefore causes a rollout.
pub const BUILT_IMAGE: &str = "kontiki.io/built-image";
/// Set on the workload and the pods of a Compose service. The value is the ID of the image that was
/// last pulled for them.
pub const PULLED_IMAGE: &str = "kontiki.io/pulled-image";
/// Set on a ConfigMap that records the path and the nodes of a Compose service's data.
pub const NODE_PATH: &str = "kontiki.io/compose-node-path";

/// The Compose project that an object belongs to.
pub fn project_of(object: &Value) -> Option<&str> {
    let labels = &object["metadata"]["labels"];
    let is_managed = labels["app.kubernetes.io/managed-by"] == "kontiki-compose";
    if is_managed { labels["app.kubernetes.io/part-of"].as_str() } else { None }
}

/// Returns the data of a ConfigMap or Secret, without its metadata.
pub(crate) fn payload(object: &Value) -> Value {
    json!({"data": object["data"], "binaryData": object["binaryData"]})
}

fn digest(object: &Value) -> String {
    let mut digest = Index::default();
    digest.add("", Some(&payload(object)));
    digest.text()
}

/// Identifies the content of a ConfigMap or Secret. This is normally the object's
/// `resourceVersion`. After a restore, it is the `resourceVersion` that the same content had
/// before.
///
/// A digest would be unsafe here. The value appears in pod annotations, so anybody who can read
/// pods could test guesses of a secret against it.
pub fn content_version(object: &Value) -> &str {
    let meta = Meta::new(object);
    match meta.annotation(RESTORED_VERSION).and_then(|it| it.split_once(':')) {
        Some((version, of_content)) if of_content == digest(object) => version,
        _ => meta.resource_version(),
    }
}

/// Lets `restored` keep the [`content_version`] of `original`, so that the pods which have that
/// content are not replaced.
pub(crate) fn keep_content_version(restored: &mut Value, original: &Value) {
    if matches!(text(&original["kind"]), "ConfigMap" | "Secret") && project_of(original).is_some() {
        let value = format!("{}:{}", content_version(original), digest(original));
        restored["metadata"]["annotations"][RESTORED_VERSION] = value.into();
    }
}

/// Gives a Compose project's Ingress that is about to be restored the maintenance switch of the
/// Ingress that serves the site now. An operator sets that switch, and no release may change it.
pub(crate) fn keep_maintenance(restored: &mut Value, serving: Option<&Value>) {
    if restored["kind"] != "Ingress" || project_of(restored).is_none() {
        return;
    }
    if let Some(value) = serving.and_then(|it| Meta::new(it).annotation(SWITCH)) {
        restored["metadata"]["annotations"][SWITCH] = value.into();
    } else if let Some(Value::Object(annotations)) = restored.pointer_mut("/metadata/annotations") {
        annotations.remove(SWITCH);
    }
}

/// Compares two versions of a workload. Returns an image tag that `earlier` uses, if deploying
/// `later` has pointed that tag to another image. Restoring `earlier` would then not bring back the
/// earlier program.
pub(crate) fn lost_image<'a>(earlier: &'a Value, later: &Value) -> Option<&'a str> {
    let earlier = earlier.pointer("/spec/template")?;
    let later = later.pointer("/spec/template")?;
    let ids = |key| (Meta::new(earlier).annotation(key), Meta::new(later).annotation(key));
    let is_rebuilt = matches!(ids(BUILT_IMAGE), (Some(id), other) if other != Some(id));
    let is_pulled = matches!(ids(PULLED_IMAGE), (other, Some(id)) if other != Some(id));
    let is_by_content = |image: &str| ClusterImage::parse(image).is_some();
    // A build points the tag to the new image even if `later` does not use the tag, and refers to
    // the new image by its ID instead.
    let is_built_by_content =
        is_rebuilt && images_of(later).any(is_by_content) && !images_of(earlier).any(is_by_content);
    let is_taken = |image: &str| {
        is_built_by_content || (is_rebuilt || is_pulled) && images_of(later).any(|it| it == image)
    };
    images_of(earlier).find(|it| !it.contains('@') && !is_by_content(it) && is_taken(it))
}

fn images_of(template: &Value) -> impl Iterator<Item = &str> {
    items(&template["spec"]["containers"]).iter().map(|it| text(&it["image"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_content_keeps_its_version_until_it_changes() {
        let config = |version: &str, content: &str| {
            let labels = json!({"app.kubernetes.io/managed-by": "kontiki-compose",
                "app.kubernetes.io/part-of": "shop"});
            json!({"kind": "ConfigMap", "data": {"content": content},
                "metadata": {"resourceVersion": version, "labels": labels}})
        };
        let mut once = config("7", "old");
        let mut twice = config("9", "old");
        keep_content_version(&mut once, &config("5", "old"));
        keep_content_version(&mut twice, &once);
        assert_eq!([content_version(&once), content_version(&twice)], ["5", "5"]);
        twice["data"]["content"] = json!("new");
        assert_eq!(content_version(&twice), "9");
    }

    #[test]
    fn a_tag_is_lost_once_another_build_has_it() {
        let workload = |image: &str, id: &str| {
            json!({"spec": {"template": {"metadata": {"annotations": {BUILT_IMAGE: id}},
                "spec": {"containers": [{"image": image}]}}}})
        };
        let pinned = format!("kontiki.internal/shop/web:{}", "a".repeat(64));
        let earlier = workload("shop-web", "1");
        assert_eq!(lost_image(&earlier, &workload("shop-web", "2")), Some("shop-web"));
        assert_eq!(lost_image(&earlier, &workload(&pinned, "2")), Some("shop-web"));
        assert_eq!(lost_image(&earlier, &workload("shop-web", "1")), None);
        assert_eq!(lost_image(&earlier, &workload("shop-web:2", "2")), None);
        assert_eq!(lost_image(&workload(&pinned, "1"), &workload(&pinned, "2")), None);
    }
}
