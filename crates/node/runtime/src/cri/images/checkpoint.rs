//! Refuses checkpoint images. containerd 2.1 restores such an image with CRIU instead of creating a
//! container, and the restored processes are not bound by the pod's security context.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::optional;
use crate::cri::Cri;
use crate::{Error, Result};

const ANNOTATION: &str = "org.criu.checkpoint.container.name";

/// An image's index or manifest.
#[derive(Deserialize)]
struct Target {
    annotations: Option<BTreeMap<String, IgnoredAny>>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl Target {
    fn may_be_checkpoint(&self) -> bool {
        // Go ignores the case of field names.
        self.annotations.as_ref().is_some_and(|all| all.contains_key(ANNOTATION))
            || self.others.keys().any(|name| name.to_uppercase() == "ANNOTATIONS")
    }
}

impl Cri {
    /// Checks every name of an image, because containerd picks one of them. The id does not cover
    /// annotations, so a result only holds until the names change.
    pub(crate) async fn refuse_checkpoint(&self, id: &str) -> Result<()> {
        let Some(image) = self.image_status(id).await? else {
            return Ok(());
        };
        let names = [image.repo_tags, image.repo_digests, vec![image.id]].concat();
        let key = names.join(" ");
        if self.images.not_checkpoints.get(&key).is_some() {
            return Ok(());
        }
        for name in &names {
            if let Some(found) = optional(self.target_of(name).await)?
                && let Some(target) = self.read_json::<Target>(&found.digest).await?
                && target.may_be_checkpoint()
            {
                return Err(Error::Refused(format!(
                    "{name} is a checkpoint image, which would bypass the security context. Use an \
                     image without the annotation {ANNOTATION}."
                )));
            }
        }
        self.images.not_checkpoints.insert(&key, ());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotation_is_found_wherever_go_would_find_it() {
        let is_refused = |json: &str| {
            let target = serde_json::from_str::<Target>(&json.replace("KEY", ANNOTATION));
            target.ok().is_none_or(|target| target.may_be_checkpoint())
        };
        assert!(!is_refused(r#"{"schemaVersion": 2, "layers": [{}], "annotations": {"a": "b"}}"#));
        assert!(!is_refused(r#"{"annotations": null}"#));
        assert!(is_refused(r#"{"annotations": {"KEY": ""}}"#));
        assert!(is_refused(r#"{"Annotations": {"KEY": ""}}"#));
        assert!(is_refused(r#"{"annotations": {"KEY": ""}, "annotations": {}}"#));
    }
}
