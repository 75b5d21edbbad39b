//! Finds out whether a restore or a recovery has replaced the cluster of a replica.

use std::path::Path;

use kontiki_base::cluster_id::{generation, lineage};
use kontiki_client::grpc;
use kontiki_config::PKI;
use kontiki_failover::ReplicaPicker;
use kontiki_pki::{Authority, CertKeyPair, Subject};
use serde::{Deserialize, Serialize};

/// The file that records that this cluster has been replaced. Without it, a restart of the old
/// replica would succeed whenever the new cluster is briefly unreachable.
pub const SUPERSEDED: &str = "superseded.toml";
/// The user name with which a replica asks another one for its generation.
const ASKING_USER: &str = "system:kontiki:starting-replica";

/// A replica of the cluster that has replaced this one.
#[derive(Serialize, Deserialize)]
pub struct Successor {
    pub endpoint: String,
    pub generation: u64,
}

/// Returns the generation of the replica at `endpoint`, if that replica is serving and its cluster
/// has the same origin as `cluster_id`. The credentials come from `data_dir`. The caller must apply
/// a timeout.
pub async fn generation_at(endpoint: &str, data_dir: &Path, cluster_id: &str) -> Option<u64> {
    let ca = CertKeyPair::load(&data_dir.join(PKI), "api-ca").ok()??;
    let ca = Authority::from_pair(ca).ok()?;
    // The administrator's certificate would not do, because the new cluster may have revoked it.
    let subject = Subject { name: ASKING_USER.to_owned(), ..Subject::admin() };
    let identity = ca.issue(&subject).ok()?;
    let channel = grpc::replica(endpoint, ca.cert_pem(), &identity).await.ok()?;
    let picker = ReplicaPicker::default();
    let connection = picker.verify(endpoint, channel).await.ok()?;
    let list = connection.replicas()?;
    (list.cluster_id == lineage(cluster_id)).then_some(list.generation)
}

/// Returns the successor that an earlier start of this replica has recorded, unless the replica has
/// been recovered since then.
pub fn recorded(data_dir: &Path, cluster_id: &str) -> Option<Successor> {
    let successor: Successor = kontiki_config::load(&data_dir.join(SUPERSEDED)).ok()?;
    (successor.generation > generation(cluster_id)).then_some(successor)
}

/// Whether a start of the replica in `data_dir` has found that its cluster was replaced.
pub fn is_superseded(data_dir: &Path, cluster_id: &str) -> bool {
    recorded(data_dir, cluster_id).is_some()
}
