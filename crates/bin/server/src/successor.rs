//! Keeps a replica from serving once its cluster has been restored or recovered without it.
//!
//! The old replicas have the same keys as the new ones. Without this check, two of three old
//! replicas would form a quorum, accept writes, and take the virtual IP.

use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::join_all;
use kontiki_base::cluster_id::generation;
use kontiki_config::ServerConfig;
use kontiki_consensus::Consensus;
use kontiki_join::successor::{SUPERSEDED, Successor, generation_at, recorded};

/// How long a starting replica waits for an answer from another member, whose machine may be down.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if a later generation of the cluster serves at the address of another member, or at the
/// address in `[join]`.
pub(crate) async fn check(config: &ServerConfig, consensus: &Consensus) -> Result<()> {
    let dir = &config.data_dir;
    let cluster_id = consensus.cluster_id();
    let marker = dir.join(SUPERSEDED);
    let successor = match recorded(dir, cluster_id) {
        Some(successor) => successor,
        None => {
            let Some(successor) = find(config, consensus).await else {
                return Ok(());
            };
            kontiki_config::save(&marker, &successor)?;
            successor
        }
    };
    bail!(
        "{} is from before a restore or recovery. The replica at {} runs a new cluster that has \
         replaced cluster {cluster_id}. To join the new cluster, move this directory away and use \
         `kontiki token create --role server`. To go back to the old cluster, stop the new \
         cluster and delete {}.",
        dir.display(),
        successor.endpoint,
        marker.display()
    )
}

async fn find(config: &ServerConfig, consensus: &Consensus) -> Option<Successor> {
    let cluster_id = consensus.cluster_id();
    let ask = |endpoint: String| async move {
        let asking = generation_at(&endpoint, &config.data_dir, cluster_id);
        let found = tokio::time::timeout(START_TIMEOUT, asking).await.ok()??;
        (found > generation(cluster_id)).then_some(Successor { endpoint, generation: found })
    };
    let endpoints = consensus
        .members()
        .into_iter()
        .filter(|member| member.id != consensus.id())
        .map(|member| member.api_endpoint)
        .chain(config.join.iter().map(|join| join.endpoint.clone()));
    join_all(endpoints.map(ask)).await.into_iter().flatten().next()
}

#[cfg(test)]
mod tests {
    use kontiki_join::successor::is_superseded;

    use super::*;

    #[test]
    fn recovery_of_a_superseded_replica_lets_it_start_again() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_superseded(dir.path(), "c"));
        let successor = Successor { endpoint: "a:1".into(), generation: 5 };
        kontiki_config::save(&dir.path().join(SUPERSEDED), &successor).unwrap();
        assert!(is_superseded(dir.path(), "c"));
        assert!(!is_superseded(dir.path(), &crate::next_cluster_id("c")));
    }
}
