//! The ID of an apply consists of the revisions that it wrote and a fingerprint of its cluster. The
//! fingerprint is needed because other clusters have unrelated writes at the same revisions.

use std::fmt;
use std::str::FromStr;

use kontiki_apimachinery::meta::Meta;
use kontiki_client::manifests::Index;
use kontiki_client::objects::ObjectClient;
use serde_json::Value;

use super::revisions::{ParseRevisionsError, Revisions};

const SYSTEM_NAMESPACE: &str = "/api/v1/namespaces/kube-system";

/// The argument of `kontiki undo --apply`, written as `1234-1236,1240@5f0c2a9e41b7`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApplyId {
    pub(crate) revisions: Revisions,
    /// A digest of the UID of an object that only this cluster has. That object is the namespace
    /// `kube-system`. If the user may not read it, it is the last object that the apply wrote.
    fingerprint: String,
}

impl ApplyId {
    /// Whether the apply has written nothing.
    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    /// Adds the write that has resulted in `object`.
    pub(crate) fn record(&mut self, object: &Value) {
        self.revisions.0.extend(Meta::new(object).resource_version().parse::<u64>());
        self.fingerprint = fingerprint(object);
    }

    /// Adds the deletion of `object`.
    pub(crate) fn record_at(&mut self, revision: u64, object: &Value) {
        self.revisions.0.insert(revision);
        self.fingerprint = fingerprint(object);
    }

    /// Takes the fingerprint from `kube-system` if the user may read it. Call this after the last
    /// write. The namespace identifies the cluster better than a written object, which may drop out
    /// of the history.
    pub async fn identify_cluster(&mut self, objects: &ObjectClient) {
        if let Ok(Some(namespace)) = objects.get(SYSTEM_NAMESPACE).await {
            self.fingerprint = fingerprint(&namespace);
        }
    }

    pub(super) async fn matches_system_namespace(&self, objects: &ObjectClient) -> bool {
        matches!(objects.get(SYSTEM_NAMESPACE).await, Ok(Some(it)) if self.matches_object(&it))
    }

    pub(super) fn matches_object(&self, object: &Value) -> bool {
        self.fingerprint == fingerprint(object)
    }
}

fn fingerprint(object: &Value) -> String {
    let mut digest = Index::default();
    digest.add(Meta::new(object).uid(), None);
    digest.text()
}

impl FromStr for ApplyId {
    type Err = ParseRevisionsError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (revisions, fingerprint) = text.split_once('@').ok_or(ParseRevisionsError::Syntax)?;
        if fingerprint.is_empty() || !fingerprint.bytes().all(|it| it.is_ascii_hexdigit()) {
            return Err(ParseRevisionsError::Syntax);
        }
        Ok(Self { revisions: revisions.parse()?, fingerprint: fingerprint.to_owned() })
    }
}

impl fmt::Display for ApplyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.revisions, self.fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn id_round_trips_and_fits_only_its_own_object() {
        let object = |uid: &str| json!({"metadata": {"uid": uid, "resourceVersion": "7"}});
        let mut id = ApplyId::default();
        id.record(&object("a"));
        let parsed: ApplyId = id.to_string().parse().unwrap();
        assert_eq!(parsed, id);
        assert!(parsed.matches_object(&object("a")) && !parsed.matches_object(&object("b")));
        for text in ["7", "7@", "@ab", "7@ab@cd"] {
            assert_eq!(text.parse::<ApplyId>(), Err(ParseRevisionsError::Syntax), "{text}");
        }
    }
}
