//! Reads and writes the references to uploaded images in a pod template. A container refers to an
//! image that was uploaded to the cluster by a digest of its content. An annotation records the
//! image's name from the Compose file.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_actions::undo::marks::BUILT_IMAGE;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_cluster_images::ClusterImage;
use serde_json::json;

use crate::cluster::Existing;
use crate::fields::set_annotation;
use crate::workload::Workload;

/// A pod annotation with a JSON object. For each container with an uploaded image, it has the name
/// of that image in the Compose file.
const IMAGE_NAMES: &str = "kontiki.io/compose-images";
const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";

/// Finds the workload in the cluster that has the same name as `converted`, which was generated
/// from the Compose file.
pub(super) fn workload<'a>(existing: &'a Existing, converted: &Workload) -> Option<&'a Workload> {
    existing.workloads.iter().find(|it| it.name() == converted.name())
}

pub(super) fn image<'a>(workload: &'a Workload, container: &str) -> Option<&'a str> {
    workload.containers().iter().find(|it| it.name == container)?.image.as_deref()
}

/// Reads [`IMAGE_NAMES`]. A damaged annotation counts as empty, because the next upload rewrites
/// it.
fn names(pod: &ObjectMeta) -> BTreeMap<String, String> {
    annotation(pod, IMAGE_NAMES).and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default()
}

/// The name that the Compose file has for the image of a pod's container.
pub(crate) fn name_in_file(pod: &ObjectMeta, container: &Container) -> String {
    let image = container.image.or_empty();
    let name = ClusterImage::parse(image).and_then(|_| names(pod).remove(&container.name));
    name.unwrap_or_else(|| image.to_owned())
}

/// Whether a container of the stored workload runs an image that was uploaded for `name`.
pub(super) fn is_uploaded(stored: &Workload, container: &str, name: &str) -> bool {
    let recorded = stored.template().metadata.as_ref().and_then(|it| names(it).remove(container));
    recorded.as_deref() == Some(name)
        && image(stored, container).and_then(ClusterImage::parse).is_some()
}

/// Makes a container run an uploaded image instead of the image from the Compose file.
pub(super) fn set(
    workload: &mut Workload,
    container: &str,
    image: &ClusterImage,
    architecture: Option<&str>,
) -> Result<()> {
    let mut names = names(workload.pod_metadata_mut());
    for own in workload.pod_spec_mut().containers.iter_mut().filter(|it| it.name == container) {
        names.extend(own.image.replace(image.to_string()).map(|name| (own.name.clone(), name)));
        // With `Never`, a node could not get the image from another node.
        own.image_pull_policy = Some("IfNotPresent".to_owned());
    }
    set_annotation(workload.pod_metadata_mut(), IMAGE_NAMES, &json!(names).to_string());
    // Require the architecture even if all nodes have it, because other nodes may join later.
    architecture.map_or(Ok(()), |it| require_architecture(workload, it))
}

/// Makes a container run the uploaded image that it has in `stored`.
pub(super) fn keep(workload: &mut Workload, stored: &Workload, container: &str) -> Result<()> {
    let Some(image) = image(stored, container).and_then(ClusterImage::parse) else {
        return Ok(());
    };
    let selector = stored.pod_spec().and_then(|it| it.node_selector.as_ref());
    let architecture = selector.and_then(|it| it.get(ARCHITECTURE_LABEL));
    set(workload, container, &image, architecture.map(String::as_str))
}

pub(super) fn require_architecture(workload: &mut Workload, architecture: &str) -> Result<()> {
    let selector = workload.pod_spec_mut().node_selector.get_or_insert_default();
    let required = selector.entry(ARCHITECTURE_LABEL.to_owned());
    let required = required.or_insert_with(|| architecture.to_owned()).clone();
    ensure!(
        required == architecture,
        "the containers of {} share a pod, but have images for {required} and {architecture}. \
         Give them the same `platform`.",
        workload.name()
    );
    Ok(())
}

/// Records the IDs of the images that were copied to the nodes. They go into the pod template, so
/// that a new image causes a rollout. If nothing was copied and the image names are unchanged, the
/// earlier record stays. Otherwise `up` on a machine that lacks the images would replace the
/// containers.
pub(super) fn set_copied_ids(workload: &mut Workload, stored: Option<&Workload>, ids: &[&str]) {
    let is_unchanged = |stored: &&Workload| {
        workload.containers().iter().all(|it| image(stored, &it.name) == it.image.as_deref())
    };
    let pod = stored.filter(is_unchanged).and_then(|it| it.template().metadata.as_ref());
    if !ids.is_empty() {
        set_annotation(workload.pod_metadata_mut(), BUILT_IMAGE, &ids.join(","));
    } else if let Some(earlier) = pod.and_then(|it| annotation(it, BUILT_IMAGE)) {
        set_annotation(workload.pod_metadata_mut(), BUILT_IMAGE, earlier);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::spec_hash;
    use crate::tests::converted;

    fn web() -> Workload {
        converted("services: {web: {image: 'app:dev', pull_policy: never}}")
            .0
            .services
            .remove(0)
            .workload
    }

    fn uploaded(id: &str) -> Workload {
        let mut workload = web();
        let image = ClusterImage::new("default", "shop", &id.repeat(64));
        set(&mut workload, "web", &image.unwrap(), Some("arm64")).unwrap();
        workload
    }

    #[test]
    fn each_build_has_its_own_template_and_keeps_the_name_from_the_file() {
        let mut workload = uploaded("a");
        assert_eq!(spec_hash(&workload), spec_hash(&uploaded("a")));
        assert_ne!(image(&workload, "web"), image(&uploaded("b"), "web"));
        let container = workload.containers()[0].clone();
        assert_eq!(name_in_file(workload.pod_metadata_mut(), &container), "app:dev");
        assert_eq!(container.image_pull_policy.as_deref(), Some("IfNotPresent"));
        let error = require_architecture(&mut workload, "amd64").unwrap_err().to_string();
        assert!(error.contains("images for arm64 and amd64"), "{error}");
    }

    #[test]
    fn a_computer_without_the_image_causes_no_rollout() {
        let stored = uploaded("a");
        let mut again = web();
        assert!(is_uploaded(&stored, "web", "app:dev"));
        assert!(!is_uploaded(&stored, "web", "app:2") && !is_uploaded(&again, "web", "app:dev"));
        keep(&mut again, &stored, "web").unwrap();
        assert_eq!(again, stored);

        let mut copied = web();
        let mut again = web();
        set_copied_ids(&mut copied, None, &["sha256:1"]);
        assert_ne!(again, copied);
        set_copied_ids(&mut again, Some(&copied), &[]);
        assert_eq!(again, copied);
    }
}
