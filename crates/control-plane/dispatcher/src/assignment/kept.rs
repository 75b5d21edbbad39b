//! Leaves out the JSON of the objects that a node still has from its previous session. Otherwise a
//! large NetworkPolicy, or the ConfigMap of a DaemonSet, would be sent again to each node that
//! reconnects.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_feed::digest;
use kontiki_internal_proto::node::Change;
use kontiki_internal_proto::node::change::Content;
use kontiki_proto::node::AssignmentChange;

/// Replaces each whole object that has one of `digests` with a reference to the node's copy.
pub(crate) fn omit_json<'a>(changes: impl Iterator<Item = &'a mut Change>, digests: &[u64]) {
    let digests: BTreeSet<u64> = digests.iter().take(digest::MAX_OBJECTS).copied().collect();
    if digests.is_empty() {
        return;
    }
    for change in changes {
        if let Some(object) = change.object()
            && object.object_json.len() >= digest::MIN_OBJECT_BYTES
            && digests.contains(&digest::of_object(object))
        {
            let reference = AssignmentChange { object_json: Bytes::new(), ..object.clone() };
            *change = Content::KeptObject(reference).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_feed::FeedCache;
    use kontiki_internal_proto::node::Hello;
    use kontiki_registry::AdmitAll;
    use serde_json::json;

    use super::*;
    use crate::testing::{Agent, TestCluster, hello, names};

    #[tokio::test]
    async fn node_that_reconnects_gets_only_the_large_objects_that_have_changed() {
        let cluster = TestCluster::new();
        let put = |name: &str, letter: &str| {
            let data = json!({"file": letter.repeat(digest::MIN_OBJECT_BYTES)});
            cluster.put("configmaps", "default", name, json!({"data": data}));
        };
        put("changed", "a");
        put("same", "a");
        let volumes = ["changed", "same"].map(|it| json!({"name": it, "configMap": {"name": it}}));
        let spec = json!({"nodeName": "n1", "containers": [], "volumes": volumes});
        cluster.put("pods", "default", "web", json!({"spec": spec}));
        let connect = async |cache: &mut FeedCache| {
            let hello = Hello { digests: Some(cache.digests()), ..hello("n1", "") };
            let mut agent = Agent::open(&cluster.replica(1), "n1", hello, Arc::new(AdmitAll)).await;
            agent.next().await.unwrap();
            let complete = agent.complete_assignment().await;
            (names(&complete), cache.apply(true, complete.changes).unwrap().objects)
        };
        let mut cache = FeedCache::default();
        connect(&mut cache).await;

        put("changed", "b");
        let (_, expected) = connect(&mut FeedCache::default()).await;
        let (sent, resumed) = connect(&mut cache).await;
        assert_eq!(sent[1..3], ["configmaps/changed", "kept/same"]);
        assert_eq!(resumed, expected);
        let (sent, resumed) = connect(&mut cache).await;
        assert_eq!(sent[1..3], ["kept/changed", "kept/same"]);
        assert_eq!(resumed, expected);
    }
}
