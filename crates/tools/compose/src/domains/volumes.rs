//! Tells the user if a volume ties all replicas of a site to one node.

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kontiki_client::typed::{Decode as _, name_of};

use crate::cluster::Cluster;
use crate::storage::{CLAIM, Storage};
use crate::workload::{Kind, Workload};

/// Returns a note if a workload has several replicas, and they share a claim that only one node can
/// mount.
pub(super) async fn describe_tie(
    cluster: &Cluster,
    workload: &Workload,
    storage: &Storage,
) -> Result<Option<String>> {
    let claims = format!("/api/v1/namespaces/{}/persistentvolumeclaims", cluster.namespace);
    let mut stored = Vec::new();
    for name in workload.mounted(CLAIM) {
        if let Some(claim) = cluster.objects.get(&format!("{claims}/{name}")).await? {
            stored.push(PersistentVolumeClaim::decode(&claim)?);
        }
    }
    Ok(describe(workload, storage, &stored))
}

/// A claim that is not among `stored` is about to be created with the mode `ReadWriteOnce`.
fn describe(
    workload: &Workload,
    storage: &Storage,
    stored: &[PersistentVolumeClaim],
) -> Option<String> {
    let Kind::Deployment(spec, _) = &workload.kind else { return None };
    let replicas = spec.replicas.filter(|it| *it > 1)?;
    let is_for_one_node = |name: &&str| {
        let spec = stored.iter().find(|it| name_of(*it) == *name).and_then(|it| it.spec.as_ref());
        let mut modes = spec.into_iter().flat_map(|it| it.access_modes.iter().flatten());
        !modes.any(|it| it.ends_with("Many"))
    };
    let claim = workload.mounted(CLAIM).into_iter().find(is_for_one_node)?;
    let volume = storage.named.get(claim).map_or(claim, |it| &it.key);
    Some(format!(
        "all {replicas} replicas run on one node, because they share the volume {volume}. The site \
         is down whenever that node is. Keep the files in a database or an object store instead, \
         or shorten the outage with a standby copy. See `kontiki help reference/compose-volumes`."
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::converted;

    #[test]
    fn only_replicas_that_share_a_claim_of_one_node_are_tied() {
        let note = |keys: &str, stored: &[PersistentVolumeClaim]| {
            let file = format!("services: {{web: {{image: a, {keys}}}}}\nvolumes: {{data: {{}}}}");
            let (project, _) = converted(&file);
            describe(&project.services[0].workload, &project.storage, stored)
        };
        let tied = "scale: 3, volumes: ['data:/data:ro']";
        let text = note(tied, &[]).unwrap();
        assert!(
            text.starts_with("all 3 replicas run on one node") && text.contains("volume data.")
        );
        assert_eq!(note("volumes: ['data:/data']", &[]), None);
        assert_eq!(note("scale: 3, volumes: [/cache]", &[]), None);
        let shared =
            json!({"metadata": {"name": "shop-data"}, "spec": {"accessModes": ["ReadWriteMany"]}});
        assert_eq!(note(tied, &[PersistentVolumeClaim::decode(&shared).unwrap()]), None);
    }
}
