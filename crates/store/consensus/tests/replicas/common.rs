//! A test cluster of replicas in one process: real RocksDB in temporary directories, and real TLS
//! on ephemeral loopback ports.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_base::resources::CONFIG_MAPS;
use kontiki_consensus::{Config, Consensus, EncryptionConfig, PeerTls, Retention, Timing};
use kontiki_replication::{Lane, Member, ProposeError, ReplicaId};
use kontiki_state::resource_set::ResourceSet;
use kontiki_state::{Header, Key, Op, OpResult, Proposal};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

/// Nothing in these tests takes this long unless it is broken.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A CA that issues peer certificates.
pub struct Pki {
    issuer: Issuer<'static, KeyPair>,
    ca_pem: String,
}

impl Pki {
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "peers");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let ca_pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), ca_pem }
    }

    pub fn replica(&self, id: ReplicaId) -> PeerTls {
        self.certificate(&format!("replica-{id}"), "kontiki:peer")
    }

    pub fn certificate(&self, name: &str, organization: &str) -> PeerTls {
        let mut params = CertificateParams::new(vec!["kontiki-peer".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, organization);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        PeerTls {
            ca_pem: self.ca_pem.clone(),
            cert_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        }
    }
}

pub struct Cluster {
    pub pki: Pki,
    pub root: TempDir,
    pub retention: Retention,
    pub timing: Timing,
    pub replicas: Vec<Option<Consensus>>,
    addresses: Vec<Option<SocketAddr>>,
}

/// Stops the replicas before their directories are deleted. A replica that is still flushing its
/// state or building a snapshot would take the missing directory for a disk failure, and abort the
/// process.
impl Drop for Cluster {
    fn drop(&mut self) {
        let stopping = futures::future::join_all(self.running().map(Consensus::shutdown));
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(stopping));
    }
}

impl Cluster {
    /// Starts and bootstraps replicas 1 to `n`.
    pub async fn start(n: usize) -> Self {
        Self::with(n, Retention::default()).await
    }

    pub async fn with(n: usize, retention: Retention) -> Self {
        let mut cluster = Self::empty(Timing::default());
        cluster.retention = retention;
        for id in 1..=n as u64 {
            cluster.launch(id).await;
        }
        cluster.bootstrap().await;
        cluster
    }

    pub fn empty(timing: Timing) -> Self {
        Self {
            pki: Pki::new(),
            root: tempfile::tempdir().unwrap(),
            retention: Retention::default(),
            timing,
            replicas: Vec::new(),
            addresses: Vec::new(),
        }
    }

    /// Forms a cluster of the launched replicas. The first one becomes the leader.
    pub async fn bootstrap(&mut self) {
        let ids = 1..=self.replicas.len() as u64;
        let members = ids.clone().map(|id| self.member(id)).collect();
        self.get(1).bootstrap(members).await.unwrap();
        for id in ids {
            self.read(id).await;
        }
    }

    pub fn dir(&self, id: ReplicaId) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub fn config(&self, id: ReplicaId) -> Config {
        let idx = id as usize - 1;
        let previous = self.addresses.get(idx).copied().flatten();
        Config {
            cluster_id: "test".to_owned(),
            replica_id: id,
            name: format!("r{id}"),
            founders: Vec::new(),
            data_dir: self.dir(id),
            peer_listen: previous.unwrap_or_else(|| "127.0.0.1:0".parse().unwrap()),
            advertise_peer: String::new(),
            advertise_api: format!("api-{id}"),
            peer_tls: self.pki.replica(id),
            timing: self.timing,
            retention: self.retention,
            encryption: self.encryption_config(id),
        }
    }

    /// Encrypts ConfigMaps, which are the only objects that these tests write.
    pub fn encryption_config(&self, id: ReplicaId) -> EncryptionConfig {
        EncryptionConfig {
            keyring: self.root.path().join("keys").join(id.to_string()),
            resources: ResourceSet::from_names(["configmaps"]),
        }
    }

    /// Starts a replica, at its old address if it had one.
    pub async fn launch(&mut self, id: ReplicaId) {
        let replica = Consensus::start(self.config(id)).await.unwrap();
        self.join(id, replica);
    }

    /// Adds a replica that the test has started itself.
    pub fn join(&mut self, id: ReplicaId, replica: Consensus) {
        let idx = id as usize - 1;
        self.replicas.resize_with(self.replicas.len().max(idx + 1), || None);
        self.addresses.resize(self.addresses.len().max(idx + 1), None);
        self.addresses[idx] = replica.peer_address();
        self.replicas[idx] = Some(replica);
    }

    pub async fn stop(&mut self, id: ReplicaId) {
        let replica = self.replicas[id as usize - 1].take().unwrap();
        replica.shutdown().await;
        drop(replica);
    }

    pub fn get(&self, id: ReplicaId) -> &Consensus {
        self.replicas[id as usize - 1].as_ref().unwrap()
    }

    pub fn member(&self, id: ReplicaId) -> Member {
        Member {
            id,
            name: format!("r{id}"),
            peer_endpoint: self.addresses[id as usize - 1].unwrap().to_string(),
            api_endpoint: format!("api-{id}"),
            voter: true,
            leader: false,
            matched_index: None,
        }
    }

    pub fn running(&self) -> impl Iterator<Item = &Consensus> {
        self.replicas.iter().flatten()
    }

    /// Waits until a replica considers itself the leader.
    pub async fn leader(&self) -> ReplicaId {
        let watches = self.running().map(|replica| {
            let mut leadership = replica.leadership();
            Box::pin(async move {
                leadership.wait_for(|now| now.is_leader).await.unwrap();
                replica.id()
            })
        });
        let found = futures::future::select_all(watches);
        tokio::time::timeout(TIMEOUT, found).await.expect("no leader was elected").0
    }

    pub async fn follower(&self) -> ReplicaId {
        let leader = self.leader().await;
        self.running().map(Consensus::id).find(|id| *id != leader).unwrap()
    }

    /// Waits until a replica can read linearizably.
    pub async fn read(&self, id: ReplicaId) {
        let read = async { while self.get(id).read_barrier().await.is_err() {} };
        tokio::time::timeout(TIMEOUT, read)
            .await
            .expect("timed out waiting for a linearizable read");
    }

    /// Waits until a replica reports a snapshot that reaches `index`. Raft publishes its metrics
    /// after it has answered the leader, so they can lag behind a completed transfer.
    pub async fn wait_for_snapshot(&self, id: ReplicaId, index: u64) {
        until("a snapshot", || self.get(id).status().snapshot_index >= index).await;
    }

    /// Takes snapshots until a replica has purged a part of its log, so that it has to send a
    /// snapshot to a new replica.
    pub async fn purge_log(&self, id: ReplicaId) {
        let purging = async {
            while self.get(id).status().purged_index == 0 {
                self.get(id).trigger_snapshot().await;
                self.read(id).await;
            }
        };
        tokio::time::timeout(TIMEOUT, purging).await.expect("the log was never purged");
    }

    pub async fn write(&self, id: ReplicaId, name: &str) -> Result<Vec<OpResult>, ProposeError> {
        self.get(id).propose(create(name), Lane::User).await
    }

    /// Whether a replica has applied the object that `create` makes for `name`.
    pub fn contains(&self, id: ReplicaId, name: &str) -> bool {
        self.get(id).store().snapshot().get(&key(name)).is_some()
    }

    /// Asserts that all running replicas have the same revision and state.
    pub async fn assert_equal(&self) {
        let mut hashes = Vec::new();
        for replica in self.running() {
            self.read(replica.id()).await;
            replica.store().validate().unwrap();
            hashes.push((replica.store().revision(), replica.store().hash()));
        }
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
    }
}

/// Waits until a condition holds, and panics with `what` after `TIMEOUT`.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.expect(what);
}

pub fn key(name: &str) -> Key {
    Key::new(CONFIG_MAPS, "default", name)
}

pub fn create(name: &str) -> Proposal {
    create_with_size(name, 100)
}

pub fn create_with_size(name: &str, size_bytes: usize) -> Proposal {
    let header = Header { uid: name.into(), ..Header::default() };
    let data = "x".repeat(size_bytes);
    let bytes = format!("{{\"metadata\":{{\"name\":\"{name}\"}},\"data\":\"{data}\"}}").into();
    Proposal::batch(vec![Op::Create { key: key(name), header, bytes }])
}
