//! Finds out whether a restore or a recovery has replaced the cluster of a replica.

use std::path::Path;

use kontiki_base::cluster_id::{generation, lineage};
use kontiki_client::grpc;
use kontiki_config::PKI;
use kontiki_failover::ReplicaPicker;
use kontiki_io::files;
use kontiki_pki::CertKeyPair;
use serde::{Deserialize, Serialize};

/// The file that records the successor. Without it, a service manager's next restart would succeed
/// whenever the successor is briefly away.
pub const SUPERSEDED: &str = "superseded.toml";

/// A replica of the cluster that has replaced this one.
#[derive(Serialize, Deserialize)]
pub struct Successor {
    pub endpoint: String,
    pub generation: u64,
}

/// The generation of the replica at `endpoint`, if that serves and has the lineage of `cluster_id`.
/// `data_dir` provides the credentials. The caller must apply a time-out.
pub async fn generation_at(endpoint: &str, data_dir: &Path, cluster_id: &str) -> Option<u64> {
    let pki = data_dir.join(PKI);
    let admin = CertKeyPair::load(&pki, "admin").ok()??;
    let ca_pem = files::read(&pki.join("api-ca.crt")).ok()?;
    let channel = grpc::replica(endpoint, &ca_pem, &admin).await.ok()?;
    let picker = ReplicaPicker::default();
    let connection = picker.verify(endpoint, channel).await.ok()?;
    let list = connection.replicas()?;
    (list.cluster_id == lineage(cluster_id)).then_some(list.generation)
}

/// The successor that an earlier start has found, unless this replica has been recovered since.
pub fn recorded(data_dir: &Path, cluster_id: &str) -> Option<Successor> {
    let successor: Successor = kontiki_config::load(&data_dir.join(SUPERSEDED)).ok()?;
    (successor.generation > generation(cluster_id)).then_some(successor)
}

/// Whether a start of the replica in `data_dir` has found that its cluster was replaced.
pub fn is_superseded(data_dir: &Path, cluster_id: &str) -> bool {
    recorded(data_dir, cluster_id).is_some()
}
