//! The identity of this replica and its cluster: read from disk or the configuration, or received
//! from the cluster that it joins.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_base::clock::SystemClock;
use kontiki_base::cluster_id::{generation, lineage};
use kontiki_config::identity::{IDENTITY, Identity};
use kontiki_config::{STORE, ServerConfig};
use kontiki_consensus::{Consensus, await_peer_call};
use kontiki_io::files;
use kontiki_replication::Member;

use crate::promotion;

/// First id of a cluster that grows by joins.
const FIRST_ID: u64 = 1;

/// The name of a marker file that is created when the store is first opened. It is not a key of the
/// identity file, because that file must have no unknown keys.
const HAD_STORE: &str = "had-store";
/// The name of a marker file. It holds the address of a replica that has called this machine as a
/// member of an existing cluster. Without the marker, the next restart by a service manager would
/// found a new cluster as soon as the calls stop, for example after `member remove`.
const OTHER_CLUSTER: &str = "other-cluster";
/// How long a replica listens for calls from an existing cluster before it founds a new one. A
/// leader calls each member several times a second, and replicas without a leader do so once per
/// election time-out.
const FOUNDING_DELAY: Duration = Duration::from_secs(1);

/// Reads the stored identity. At the first start, creates one by founding or joining a cluster.
pub async fn find(config: &ServerConfig) -> Result<Identity> {
    let path = config.data_dir.join(IDENTITY);
    if path.exists() {
        let identity: Identity = kontiki_config::load(&path)?;
        check(&identity, config)?;
        check_store(&identity, &config.data_dir)?;
        return Ok(identity);
    }
    if config.join.is_none() {
        check_no_cluster_calls(config).await?;
    }
    let identity = match &config.join {
        Some(join) => {
            let response = kontiki_join::server(config, join).await?;
            promotion::save_endpoints(config, &response.members);
            Identity { cluster_id: response.cluster_id, replica_id: response.id, joined: true }
        }
        None => Identity {
            cluster_id: match config.cluster_id.as_str() {
                "" if config.initial_members.len() > 1 => {
                    bail!("initial-members needs a cluster-id, the same on each replica")
                }
                "" => kontiki_pki::random_hex(8),
                id => id.to_owned(),
            },
            replica_id: config.replica_id.max(FIRST_ID),
            joined: false,
        },
    };
    kontiki_config::save(&path, &identity)?;
    Ok(identity)
}

fn check(identity: &Identity, config: &ServerConfig) -> Result<()> {
    // The config may be from before a restore or a recovery.
    let same_cluster = [identity.cluster_id.as_str(), lineage(&identity.cluster_id)];
    let other_cluster =
        !config.cluster_id.is_empty() && !same_cluster.contains(&config.cluster_id.as_str());
    let other_replica = config.replica_id != 0 && config.replica_id != identity.replica_id;
    if other_cluster || other_replica {
        bail!(
            "{} belongs to replica {} of cluster {}. Choose another data-dir.",
            config.data_dir.display(),
            identity.replica_id,
            identity.cluster_id
        );
    }
    Ok(())
}

/// Fails if the store has been deleted. A replica that has lost its log and vote must not take part
/// in Raft under the same ID again.
fn check_store(identity: &Identity, data_dir: &Path) -> Result<()> {
    let store = data_dir.join(STORE);
    let is_empty = std::fs::read_dir(&store).map_or(true, |mut files| files.next().is_none());
    if is_empty && data_dir.join(HAD_STORE).exists() {
        let id = identity.replica_id;
        let store = store.display();
        bail!(
            "{store} is missing, so replica {id} has lost its log and vote. Remove the replica \
             (`kontiki member remove {id}`) and join this machine as a new replica with an empty \
             data directory, or restore a snapshot."
        );
    }
    Ok(())
}

/// Records that the store has been created.
pub fn mark_store_created(data_dir: &Path) -> Result<()> {
    let marker = data_dir.join(HAD_STORE);
    if marker.exists() { Ok(()) } else { files::write_private(&marker, b"") }
}

/// Writes the initial membership. Only the founder with the lowest id does this.
pub async fn bootstrap(
    identity: &Identity,
    config: &ServerConfig,
    consensus: &Consensus,
) -> Result<()> {
    let first = config.initial_members.iter().map(|member| member.id).min();
    if identity.joined || first.is_some_and(|first| first != identity.replica_id) {
        return Ok(());
    }
    consensus
        .bootstrap(founders(config, identity.replica_id))
        .await
        .context("failed to bootstrap the cluster")
}

/// Refuses to found a cluster on a machine that a running cluster still considers one of its
/// replicas.
async fn check_no_cluster_calls(config: &ServerConfig) -> Result<()> {
    let is_exempt = match config.initial_members.len() {
        // No cluster can know a port that the kernel chooses.
        0 => config.peer_listen.port() == 0,
        // This is how `kontiki up` starts a single replica, on ports that it has just chosen.
        1 => config.peer_listen.ip().is_loopback(),
        // Several founders ask one another whether they are new.
        _ => true,
    };
    if is_exempt {
        return Ok(());
    }
    let marker = config.data_dir.join(OTHER_CLUSTER);
    if !marker.exists() {
        let Some(caller) = await_peer_call(config.peer_listen, FOUNDING_DELAY).await? else {
            return Ok(());
        };
        files::write_private(&marker, caller.to_string().as_bytes())?;
    }
    bail!(
        "refusing to found a new cluster: {data_dir} has no data, but a replica at {caller} has \
         contacted this machine and expects it to be a member of an existing cluster. To rejoin, \
         run `kontiki member remove {id}` and `kontiki token create --role server` on another \
         replica's machine, and start this replica with [join] in place of replica-id. To found a \
         new cluster anyway, stop the old cluster and delete {marker}.",
        data_dir = config.data_dir.display(),
        caller = files::read(&marker)?.trim(),
        id = config.replica_id.max(FIRST_ID),
        marker = marker.display(),
    )
}

/// Creates the ID of a cluster that is restored or recovered from the cluster `cluster_id`. The new
/// ID has the same lineage, so nodes accept it. Replicas of the old cluster do not.
///
/// The generation in the ID is the current time, because a snapshot does not show how many
/// recoveries have happened since it was taken.
pub fn next_cluster_id(cluster_id: &str) -> String {
    let now_unix_s = SystemClock::shared().unix_ms() / 1000;
    let generation = now_unix_s.max(generation(cluster_id).saturating_add(1));
    let lineage = lineage(cluster_id);
    let random = kontiki_pki::random_hex(4);
    format!("{lineage}+{generation}-{random}")
}

/// The founding members: `initial-members`, or this replica alone.
pub(crate) fn founders(config: &ServerConfig, replica_id: u64) -> Vec<Member> {
    let member = |id, name: &str, peer: &str, api: &str| Member {
        id,
        name: name.into(),
        peer_endpoint: peer.into(),
        api_endpoint: api.into(),
        voter: true,
        leader: false,
        matched_index: None,
    };
    if config.initial_members.is_empty() {
        let peer = &config.advertise_peer;
        let api = &config.advertise;
        return vec![member(replica_id, &config.name, peer, api)];
    }
    config
        .initial_members
        .iter()
        .map(|m| member(m.id, &m.name, &m.peer_endpoint, &m.api_endpoint))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_always_increases_the_generation() {
        assert_eq!(["c", "c+0a1b2c3d"].map(generation), [0, 1]);
        for id in ["c", "c+0a1b2c3d", "c+99999999999-0a1b2c3d"] {
            assert!(generation(&next_cluster_id(id)) > generation(id), "{id}");
        }
    }

    #[tokio::test]
    async fn identity_persists_and_rejects_another_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let config = ServerConfig {
            data_dir: dir.path().to_owned(),
            peer_listen: ([127, 0, 0, 1], 0).into(),
            ..ServerConfig::default()
        };
        let identity = find(&config).await.unwrap();
        assert_eq!(find(&config).await.unwrap(), identity);
        mark_store_created(dir.path()).unwrap();
        let error = find(&config).await.unwrap_err().to_string();
        assert!(error.contains("member remove 1"), "{error}");
        std::fs::create_dir_all(dir.path().join(STORE).join("log")).unwrap();
        assert_eq!(find(&config).await.unwrap(), identity);
        let next = next_cluster_id(&identity.cluster_id);
        assert_ne!(next, identity.cluster_id);
        assert_eq!(lineage(&next_cluster_id(&next)), identity.cluster_id);
        let other = ServerConfig { cluster_id: "other".into(), ..config.clone() };
        assert!(find(&other).await.is_err());
        let other = ServerConfig { replica_id: 7, ..config };
        assert!(find(&other).await.is_err());
    }
}
