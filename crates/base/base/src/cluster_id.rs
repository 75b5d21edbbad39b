//! The parts of a cluster's id: `LINEAGE`, or `LINEAGE+GENERATION-RANDOM` after a restore.

/// The part of a cluster's id that survives restores and recoveries; nodes identify the cluster by
/// it. The rest of the id, after a plus sign, distinguishes the replicas from before a restore from
/// those after it.
pub fn lineage(cluster_id: &str) -> &str {
    cluster_id.split_once('+').map_or(cluster_id, |(lineage, _)| lineage)
}

/// Orders the ids of one lineage by age. Format 1 did not record a generation, so all its restores
/// have the same.
pub fn generation(cluster_id: &str) -> u64 {
    let Some((_, suffix)) = cluster_id.split_once('+') else {
        return 0;
    };
    suffix.split_once('-').and_then(|(it, _)| it.parse().ok()).unwrap_or(1)
}
