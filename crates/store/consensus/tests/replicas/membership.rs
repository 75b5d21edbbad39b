//! Membership changes, catching up by snapshot, address changes, restore and recovery, and
//! authentication of peers.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use kontiki_consensus::transport::{Request, RequestKind};
use kontiki_consensus::{
    Config, Consensus, MembershipError, MoveError, PeerTls, Retention, StartError, Timing, offline,
};
use kontiki_replication::{CallError, Member};
use kontiki_state::Key;
use kontiki_state::command::CONFIGURATION;

use crate::common::{Cluster, Pki, TIMEOUT, key};

const POLL: Duration = Duration::from_millis(10);

/// Takes snapshots often and keeps only a short log.
const SHORT: Retention = Retention { snapshot_entries: 20, keep_entries: 5 };

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replica_catches_up_by_snapshot_and_becomes_leader() {
    let mut cluster = Cluster::with(1, SHORT).await;
    for n in 0..60 {
        cluster.write(1, &format!("c{n}")).await.unwrap();
    }
    cluster.purge_log(1).await;
    cluster.launch(2).await;
    let refused = cluster.get(1).promote(2).await.unwrap_err();
    assert!(matches!(refused, MembershipError::Refused(_)), "{refused}");
    cluster.get(1).add_learner(cluster.member(2)).await.unwrap();
    cluster.assert_equal().await;
    cluster.wait_for_snapshot(2, 1).await;
    assert!(cluster.contains(2, "c0"));
    assert!(!cluster.get(1).members().iter().find(|m| m.id == 2).unwrap().voter);
    cluster.write(2, "from-the-learner").await.unwrap();

    cluster.get(2).promote(2).await.unwrap();
    assert_eq!(cluster.get(1).transfer_leader(None).await, Ok(2));
    cluster.get(1).remove(1).await.unwrap();
    cluster.read(2).await;
    assert_eq!(cluster.get(2).members().len(), 1);
    cluster.stop(1).await;
    cluster.write(2, "alone").await.unwrap();
    let last = cluster.get(2).remove(2).await.unwrap_err();
    assert!(last.to_string().contains("only voter"), "{last}");
    cluster.stop(2).await;
    cluster.launch(2).await;
    cluster.read(2).await;
    let snapshot = cluster.get(2).store().snapshot();
    assert!(snapshot.get(&key("c0")).is_some() && snapshot.get(&key("alone")).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_with_a_lost_disk_is_rejected_and_ids_are_never_reused() {
    // Start once without founders, only to allocate addresses.
    let mut cluster = Cluster::start(3).await;
    let founders: Vec<_> = (1..=3).map(|id| cluster.member(id)).collect();
    for id in 1..=3 {
        cluster.stop(id).await;
        std::fs::remove_dir_all(cluster.dir(id)).unwrap();
    }
    let config =
        |cluster: &Cluster, id| Config { founders: founders.clone(), ..cluster.config(id) };
    let mut first = Box::pin(Consensus::start(config(&cluster, 1)));
    let alone = tokio::time::timeout(Duration::from_millis(300), &mut first);
    assert!(alone.await.is_err(), "a founder must wait for the others");
    let second = Consensus::start(config(&cluster, 2));
    let third = Consensus::start(config(&cluster, 3));
    let (first, second, third) = tokio::join!(first, second, third);
    for (id, started) in [(1, first), (2, second), (3, third)] {
        cluster.join(id, started.unwrap());
    }
    cluster.bootstrap().await;
    let entry = Key::new(CONFIGURATION, "", "replica-3");
    let entered = async {
        while cluster.get(1).store().snapshot().get(&entry).is_none() {
            cluster.read(1).await;
        }
    };
    tokio::time::timeout(TIMEOUT, entered).await.unwrap();

    cluster.stop(3).await;
    std::fs::remove_dir_all(cluster.dir(3)).unwrap();
    let error = Consensus::start(config(&cluster, 3)).await.err().unwrap();
    assert!(matches!(error, StartError::DataLost(3)), "{error}");
    cluster.get(1).remove(3).await.unwrap();
    assert_eq!(cluster.get(2).next_replica_id().await, Ok(4));
    let two = tokio::join!(cluster.get(1).next_replica_id(), cluster.get(2).next_replica_id());
    assert!(matches!(two, (Ok(5), Ok(6)) | (Ok(6), Ok(5))), "{two:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_replica_must_rejoin_under_a_new_id() {
    let mut cluster = Cluster::start(3).await;
    cluster.write(1, "before").await.unwrap();
    let victim = cluster.follower().await;
    cluster.stop(victim).await;
    std::fs::remove_dir_all(cluster.dir(victim).join("log")).unwrap();
    let error = Consensus::start(cluster.config(victim)).await.err().unwrap().to_string();
    assert!(error.contains("were acknowledged") && error.contains("new id"), "{error}");
    assert_eq!(error.lines().count(), 1);
    let other = Config { replica_id: 9, ..cluster.config(victim) };
    let error = Consensus::start(other).await.err().unwrap();
    assert!(matches!(error, StartError::Storage(_)), "{error}");

    let leader = cluster.leader().await;
    cluster.get(leader).remove(victim).await.unwrap();
    cluster.launch(4).await;
    cluster.get(leader).add_learner(cluster.member(4)).await.unwrap();
    cluster.get(leader).promote(4).await.unwrap();
    cluster.assert_equal().await;
    assert_eq!(cluster.get(4).members().iter().filter(|member| member.voter).count(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_restore_and_quorum_recovery_create_new_clusters() {
    let mut cluster = Cluster::start(2).await;
    for n in 0..10 {
        cluster.write(1, &format!("c{n}")).await.unwrap();
    }
    let path = cluster.root.path().join("archive");
    let pieces = cluster.get(2).save_snapshot(7, Default::default()).await.unwrap();
    let bytes: Vec<Bytes> = pieces.map(Result::unwrap).collect().await;
    std::fs::write(&path, bytes.concat()).unwrap();
    let revision = offline::status(&path).unwrap().revision;
    let member = cluster.member(1);
    let (_, keys) =
        offline::restore(&path, &cluster.dir(3), "restored", &Member { id: 3, ..member }).unwrap();
    let keyring = &cluster.encryption_config(3).keyring;
    std::fs::write(keyring, &keys[kontiki_consensus::KEYRING_FILE]).unwrap();
    let config = Config { cluster_id: "restored".into(), ..cluster.config(3) };
    let restored = Consensus::start(config).await.unwrap();
    let ready = async { while restored.read_barrier().await.is_err() {} };
    tokio::time::timeout(TIMEOUT, ready).await.unwrap();
    assert_eq!(restored.store().revision(), revision + offline::REVISION_STEP);
    assert!(restored.store().snapshot().get(&key("c9")).is_some());
    assert_eq!(restored.members().len(), 1);
    restored.shutdown().await;

    let survivor = 1;
    cluster.stop(2).await;
    let seen = cluster.get(survivor).store().revision();
    cluster.stop(survivor).await;
    let encryption = cluster.encryption_config(survivor);
    let dir = cluster.dir(survivor);
    let new = cluster.root.path().join("recovered");
    let summary = offline::recover(&dir, &encryption, &new, "test+2").unwrap();
    assert_eq!(
        summary,
        offline::inspect(&dir, &encryption).unwrap(),
        "recovery must not change the old directory"
    );
    assert_eq!((summary.replica_id, summary.revision), (survivor, seen));
    let config = Config { cluster_id: "test+2".into(), data_dir: new, ..cluster.config(survivor) };
    cluster.join(survivor, Consensus::start(config).await.unwrap());
    cluster.read(survivor).await;
    cluster.write(survivor, "recovered").await.unwrap();
    assert_eq!(cluster.get(survivor).members().len(), 1);
    assert!(cluster.get(survivor).store().revision() > seen + offline::REVISION_STEP);
    assert!(cluster.contains(survivor, "c9"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_requires_a_peer_certificate_of_this_cluster() {
    let cluster = Cluster::start(1).await;
    cluster.get(1).handle_calls("open", std::sync::Arc::new(Open));
    let intruder = |id: u64, tls: PeerTls, cluster_id: &str| Config {
        cluster_id: cluster_id.to_owned(),
        replica_id: id,
        data_dir: cluster.root.path().join(format!("stranger-{id}")),
        peer_tls: tls,
        peer_listen: "127.0.0.1:0".parse().unwrap(),
        encryption: cluster.encryption_config(id),
        ..cluster.config(1)
    };
    let node = cluster.pki.certificate("system:node:n1", "system:nodes");
    let disguised = cluster.pki.certificate("replica-11", "system:nodes");
    let foreign = Pki::new().replica(12);
    let cases = [
        intruder(10, node, "test"),
        intruder(11, disguised, "test"),
        intruder(12, foreign, "test"),
        intruder(13, cluster.pki.replica(13), "other"),
    ];
    for config in cases {
        let id = config.replica_id;
        let consensus = Consensus::start(config).await.unwrap();
        // Make replica 1 a member of the intruder's own cluster, so that the intruder can call it.
        let mut me = cluster.member(1);
        (me.id, me.peer_endpoint) = (id, consensus.peer_address().unwrap().to_string());
        consensus.bootstrap(vec![me, cluster.member(1)]).await.unwrap();
        let response = consensus.call(1, "open", Bytes::new()).await;
        let error = response.err().unwrap();
        assert!(matches!(error, CallError::Unreachable(_)), "stranger {id}: {error:?}");
        consensus.shutdown().await;
    }
    let term = cluster.get(1).leadership().borrow().term;
    cluster.write(1, "undisturbed").await.unwrap();
    assert_eq!(cluster.get(1).leadership().borrow().term, term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_learner_is_not_promoted() {
    let mut cluster = Cluster::start(1).await;
    cluster.launch(2).await;
    // Like a firewall that drops packets, this listener never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let unreachable = Member { peer_endpoint: address.to_string(), ..cluster.member(2) };
    cluster.get(1).add_learner(unreachable).await.unwrap();
    let error = cluster.get(1).promote(2).await.unwrap_err().to_string();
    let port = format!("port {}/tcp", address.port());
    assert!(error.contains(&address.to_string()) && error.contains(&port), "{error}");
    cluster.write(1, "still-available").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_that_cannot_reach_the_leader_is_not_promoted() {
    let mut cluster = Cluster::empty(Default::default());
    cluster.launch(1).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let leader =
        Member { peer_endpoint: silent.local_addr().unwrap().to_string(), ..cluster.member(1) };
    cluster.get(1).bootstrap(vec![leader]).await.unwrap();
    cluster.launch(2).await;
    cluster.get(1).add_learner(cluster.member(2)).await.unwrap();
    let error = cluster.get(1).promote(2).await.unwrap_err().to_string();
    assert!(error.contains("replica 2 cannot reach replica 1"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_would_lose_the_quorum_are_rejected() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(3).await;
    cluster.read(1).await;
    for healthy in [1, 2] {
        let error = cluster.get(2).remove(healthy).await.unwrap_err().to_string();
        assert!(error.contains("quorum") && error.contains("replica 3 (r3"), "{error}");
    }
    let error = cluster.get(1).transfer_leader(Some(3)).await.unwrap_err();
    assert!(error.to_string().contains("cannot reach replica 3"), "{error}");
    cluster.get(2).remove(3).await.unwrap();
    cluster.write(1, "still-available").await.unwrap();
}

/// Leaders of older versions change the voters in two steps. Here, replica 1 has sent the first
/// step of removing replica 3, and has then failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_change_of_voters_is_completed() {
    const MEMBERSHIP_TAG: u8 = 2;
    let mut cluster = Cluster::empty(Timing::default());
    for id in 1..=3 {
        cluster.launch(id).await;
    }
    let node = |it: Member| (it.id, (it.name, it.peer_endpoint, it.api_endpoint));
    let nodes: Vec<_> = (1..=3).map(|id| node(cluster.member(id))).collect();
    let entry = |id: (u64, u64), voters: &[&[u64]]| {
        let voters: Vec<_> = voters.iter().map(|set| set.to_vec()).collect();
        (id, MEMBERSHIP_TAG, voters, nodes.clone())
    };
    let entries = vec![entry((0, 0), &[&[1, 2, 3]]), entry((1, 1), &[&[1, 2, 3], &[1, 2]])];
    let vote = (1_u64, Some(1_u64), true);
    let no_log_id = None::<()>;
    let payload = postcard::to_vec(&(vote, no_log_id, entries, no_log_id)).unwrap().into();
    let append = Request { kind: RequestKind::Append, payload };
    cluster.get(2).inbound().request(1, append).await.unwrap();

    let completed = async {
        while !cluster.get(2).members().iter().map(|member| member.id).eq([1, 2]) {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, completed).await.unwrap();
    cluster.stop(3).await;
    cluster.write(1, "without-the-removed-voter").await.unwrap();
}

/// Announces a replica's current addresses, retrying until the cluster has recorded them.
async fn announce(cluster: &Cluster, id: u64) {
    let peer = cluster.member(id).peer_endpoint;
    let announced = async {
        while let Err(error) = cluster.get(id).announce_addresses(&peer, "moved").await {
            assert!(matches!(error, MoveError::Failed(_)), "{error}");
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, announced).await.unwrap();
}

fn on_a_new_port(config: Config) -> Config {
    Config { peer_listen: "127.0.0.1:0".parse().unwrap(), ..config }
}

/// With two replicas, there is no quorum until the one that has moved is reached again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_or_follower_rejoins_at_a_new_address() {
    for (n_replicas, leader_moves) in [(1, true), (2, false), (3, false), (3, true)] {
        let mut cluster = Cluster::start(n_replicas).await;
        let id = if leader_moves { cluster.leader().await } else { cluster.follower().await };
        cluster.stop(id).await;
        let moved = Consensus::start(on_a_new_port(cluster.config(id))).await;
        cluster.join(id, moved.unwrap());
        announce(&cluster, id).await;
        cluster.write(id, "after-the-move").await.unwrap();
        if n_replicas == 3 {
            // After a restart, the others must reach the new address without another announcement.
            cluster.stop(id).await;
            cluster.write(id % 3 + 1, "while-it-is-down").await.unwrap();
            cluster.read(id % 3 + 1).await;
            cluster.launch(id).await;
        }
        cluster.assert_equal().await;
        for replica in cluster.running() {
            let member = replica.members().into_iter().find(|member| member.id == id).unwrap();
            assert_eq!(member.peer_endpoint, cluster.member(id).peer_endpoint);
            assert_eq!((member.api_endpoint.as_str(), member.voter), ("moved", true));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_data_directory_does_not_displace_the_original_replica() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(3).await;
    let data_dir = cluster.root.path().join("copy");
    let mut copying = std::process::Command::new("cp");
    copying.arg("-a").args([&cluster.dir(3), &data_dir]);
    assert!(copying.status().unwrap().success());
    cluster.launch(3).await;
    cluster.read(3).await;
    let config = Config { data_dir, ..on_a_new_port(cluster.config(3)) };
    let copy = Consensus::start(config).await.unwrap();
    let peer = copy.peer_address().unwrap().to_string();
    let original = cluster.member(3).peer_endpoint;
    assert!(
        !copy.is_reachable_at(&original).await && cluster.get(3).is_reachable_at(&original).await
    );
    let error = copy.announce_addresses(&peer, "copy").await.unwrap_err();
    assert!(matches!(&error, MoveError::Copy(reason) if reason.contains(&original)), "{error}");
    cluster.write(3, "original").await.unwrap();
    assert_eq!(cluster.get(1).members()[2].peer_endpoint, original);
    copy.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_salvaged_from_a_damaged_log() {
    let damages: [fn(&std::path::Path); 3] = [
        |dir| std::fs::remove_dir_all(dir.join("log")).unwrap(),
        |dir| std::fs::write(dir.join("log/CURRENT"), "garbage").unwrap(),
        |dir| std::fs::remove_file(dir.join("watermark")).unwrap(),
    ];
    for damage in damages {
        let mut cluster = Cluster::start(1).await;
        cluster.write(1, "kept").await.unwrap();
        cluster.stop(1).await;
        let dir = cluster.dir(1);
        let encryption = cluster.encryption_config(1);
        damage(&dir);
        let error = offline::inspect(&dir, &encryption).unwrap_err();
        assert!(offline::is_damage(&error), "{error}");
        let data_dir = cluster.root.path().join("salvaged");
        let salvage = offline::OnDamage::Salvage;
        let summary = offline::recover_with(&dir, &encryption, &data_dir, "test+2", salvage);
        assert!(summary.unwrap().log_damage.is_some());
        let config = Config { cluster_id: "test+2".into(), data_dir, ..cluster.config(1) };
        cluster.join(1, Consensus::start(config).await.unwrap());
        cluster.write(1, "after").await.unwrap();
        assert!(cluster.contains(1, "kept"));
    }
}

struct Open;

impl kontiki_replication::CallHandler for Open {
    fn call(
        &self,
        _from: u64,
        _payload: Bytes,
    ) -> futures::future::BoxFuture<'static, Result<kontiki_replication::CallStream, CallError>>
    {
        Box::pin(async { Ok(futures::stream::empty().boxed()) })
    }
}
