//! A replica's view of the cluster's certificate authorities (CAs), and the certificates that it
//! issues to itself.

mod facts;
mod joins;
pub(crate) mod rotation;
mod signer;
mod upkeep;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use anyhow::{Context as _, Result};
pub(crate) use facts::CertificateFacts;
pub use joins::JoinService;
use kontiki_apiserver::TokenIssuer;
use kontiki_client::kubeconfig::{self, ClusterIdentity};
use kontiki_config::{PKI, ServerConfig};
use kontiki_consensus::PeerTls;
use kontiki_io::files;
use kontiki_pki::rotation::Rotation;
use kontiki_pki::{
    API_CA_NAME, Authority, CertKeyPair, FRONT_PROXY_CA_NAME, PEER_CA_NAME, SERVER_FILES, Subject,
};
use kontiki_rest::tls::ClientCerts;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Interest, Revision, Snapshot, Store, Subscription};
pub(crate) use signer::RevisionSigner;

use super::directory::Addresses;

/// The CAs of the cluster.
pub struct Authorities {
    /// Verifies client certificates, including those that a gateway forwards.
    pub clients: ClientCerts,
    dir: PathBuf,
    kubeconfig: PathBuf,
    cluster: ClusterIdentity,
    addresses: Mutex<Addresses>,
    current: Mutex<Arc<Signers>>,
    /// The revision of the last rotation step that was adopted.
    followed: Mutex<Revision>,
    /// The value of [`Self::digest_in_use`].
    in_use: Mutex<String>,
    /// The subscription of [`Self::follow_token_keys`].
    token_keys: OnceLock<Subscription>,
}

/// The current CAs and the token key. A rotation replaces them.
pub struct Signers {
    /// Signs the certificates of API servers, gateways, users and nodes.
    pub api: Arc<Authority>,
    /// Signs the certificates of replicas for the peer port.
    pub peers: Authority,
    /// Signs the client certificates of replicas for aggregated API servers.
    pub front_proxy: Authority,
    /// The private key that signs ServiceAccount tokens, in PEM.
    pub token_key_pem: String,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Authorities {
    /// Reads the CAs from the data directory. When a cluster first starts, generates the CAs and an
    /// administrator's kubeconfig.
    pub fn load(config: &ServerConfig, cluster_id: &str) -> Result<Self> {
        let dir = config.data_dir.join(PKI);
        let signers = Signers::load(&dir)?;
        let authorities = Self {
            clients: ClientCerts::from_pem(signers.api.cert_pem())?,
            dir,
            kubeconfig: config.data_dir.join(kontiki_config::KUBECONFIG),
            cluster: ClusterIdentity::of_servers(cluster_id),
            addresses: Mutex::new(Addresses::configured(config)),
            in_use: Mutex::new(kontiki_pki::bundle_digest(signers.api.cert_pem())),
            current: Mutex::new(Arc::new(signers)),
            followed: Mutex::default(),
            token_keys: OnceLock::new(),
        };
        // Do not overwrite an existing kubeconfig yet. It lists the members, which are unknown
        // until the store is loaded.
        if !authorities.kubeconfig.exists() {
            authorities.write_kubeconfig()?;
        }
        Ok(authorities)
    }

    /// Sets the addresses for the next kubeconfig and server certificate.
    pub fn set_addresses(&self, addresses: Addresses) {
        *lock(&self.addresses) = addresses;
    }

    pub fn current(&self) -> Arc<Signers> {
        lock(&self.current).clone()
    }

    /// The digest of the CA bundle that this replica's listeners use. It briefly lags behind
    /// `current` after a rotation step.
    pub fn digest_in_use(&self) -> String {
        lock(&self.in_use).clone()
    }

    /// Records that the listeners now present certificates that are valid under these CAs.
    pub fn mark_in_use(&self, signers: &Signers) {
        *lock(&self.in_use) = kontiki_pki::bundle_digest(signers.api.cert_pem());
    }

    /// Writes the keys of the latest rotation step to the key directory, and starts using them. A
    /// caller that needs the CAs as of `snapshot` calls this first. The call is cheap if nothing
    /// has changed.
    pub fn follow(&self, snapshot: &Snapshot) -> Result<()> {
        let revision = rotation::revision(snapshot);
        let mut followed = lock(&self.followed);
        if *followed != revision
            && let Some(rotation) = rotation::latest(snapshot)
        {
            self.adopt(&rotation)?;
            *followed = revision;
        }
        Ok(())
    }

    /// Updates the keys of ServiceAccount tokens at each rotation step. The update runs while the
    /// store applies the step, because nodes request new tokens as soon as they learn of the step.
    pub fn follow_token_keys(&self, store: &Store, issuer: Arc<TokenIssuer>) {
        let followed_store = store.clone();
        let followed = Mutex::new(0);
        let update = Arc::new(move || {
            let mut followed = lock(&followed);
            let snapshot = followed_store.snapshot();
            let revision = rotation::revision(&snapshot);
            if std::mem::replace(&mut *followed, revision) != revision
                && let Some(rotation) = rotation::latest(&snapshot)
                && let Some((signing, others)) = rotation.token_keys()
                && let Err(error) = issuer.set_keys(signing, &others)
            {
                tracing::error!(%error, "failed to load the keys of ServiceAccount tokens");
            }
        });
        let interest = Interest::resource(CONFIGURATION);
        self.token_keys.get_or_init(|| store.subscribe(&interest, update.clone()));
        update();
    }

    fn adopt(&self, rotation: &Rotation) -> Result<()> {
        let mut changed = false;
        for (name, content) in &rotation.files {
            let path = self.dir.join(name);
            // File names from the state are used as paths, so only the known ones are accepted.
            if SERVER_FILES.contains(&name.as_str())
                && files::read(&path).ok().as_ref() != Some(content)
            {
                files::write_private(&path, content.as_bytes())?;
                changed = true;
            }
        }
        if changed {
            let signers = Signers::load(&self.dir)?;
            self.clients.renew(signers.api.cert_pem())?;
            *lock(&self.current) = Arc::new(signers);
            let step = rotation.step.as_str();
            tracing::info!(step, "the cluster's certificate authorities have changed");
        }
        Ok(())
    }

    /// Writes the administrator's kubeconfig to the data directory, with a valid certificate.
    pub fn write_kubeconfig(&self) -> Result<()> {
        let api = self.current().api.clone();
        let admin = api.ensure(&self.dir, "admin", &Subject::admin())?;
        let addresses = lock(&self.addresses).clone();
        let server = format!("https://{}", addresses.endpoint);
        let path = &self.kubeconfig;
        let ca_pem = api.cert_pem();
        kubeconfig::write_for_cluster(
            path,
            &self.cluster,
            &server,
            &addresses.replicas,
            ca_pem,
            &admin,
        )
    }

    /// The contents of `SERVER_FILES`, by name.
    pub fn files(&self) -> BTreeMap<String, String> {
        let current = self.current();
        let api = current.api.pair();
        let peers = current.peers.pair();
        let front_proxy = current.front_proxy.pair();
        let contents = [
            &api.cert_pem,
            &api.key_pem,
            &peers.cert_pem,
            &peers.key_pem,
            &front_proxy.cert_pem,
            &front_proxy.key_pem,
            &current.token_key_pem,
        ];
        let named = SERVER_FILES.into_iter().zip(contents);
        named.map(|(name, content)| (name.to_owned(), content.clone())).collect()
    }

    /// The API's server certificate, renewed if necessary. During a rotation, the old certificate
    /// is served until the old CA is removed, because pods and kubeconfigs do not trust the new CA
    /// yet.
    pub fn server_pair(&self, config: &ServerConfig) -> Result<CertKeyPair> {
        let shared = lock(&self.addresses).hosts.clone();
        let hosts = [config.certificate_hosts(), shared].concat();
        let subject = Subject::api_server(&hosts);
        self.current().api.ensure_served(&self.dir, "gateway", &subject)
    }

    /// The digest of the CA that signed this replica's server certificate, which a joining machine
    /// has to pin.
    pub fn pinned_digest(&self) -> Result<String> {
        let server_cert = files::read(&self.dir.join("gateway.crt"))?;
        let server_cert = kontiki_pki::first_der(&server_cert)?;
        let current = self.current();
        let mut all = kontiki_pki::each_pem(current.api.cert_pem());
        let signer = all.find(|ca| kontiki_pki::is_signed_by(&server_cert, ca).unwrap_or(false));
        kontiki_pki::digest_of_pem(
            signer.context("gateway.crt is not signed by a CA of this cluster")?,
        )
    }

    /// The client certificate for aggregated API servers, renewed if necessary.
    pub fn front_proxy_pair(&self) -> Result<CertKeyPair> {
        let subject = Subject::front_proxy();
        let current = self.current();
        current.front_proxy.ensure(&self.dir, "front-proxy-client", &subject)
    }

    /// The TLS settings of the peer port, with a certificate that is renewed if necessary.
    pub fn peer_tls(&self, replica_id: u64) -> Result<PeerTls> {
        let peers = &self.current().peers;
        let pair = peers.ensure(&self.dir, "peer", &Subject::peer(replica_id))?;
        Ok(PeerTls {
            ca_pem: peers.cert_pem().to_owned(),
            cert_pem: pair.cert_pem,
            key_pem: pair.key_pem,
        })
    }

    /// The expiry of each certificate of this replica, in seconds since the Unix epoch.
    pub fn expiries(&self) -> impl Iterator<Item = (&'static str, i64)> {
        const NAMES: [&str; 7] = [
            "api-ca",
            "peer-ca",
            "front-proxy-ca",
            "gateway",
            "peer",
            "front-proxy-client",
            "admin",
        ];
        NAMES.into_iter().filter_map(|name| {
            let pem = files::read(&self.dir.join(format!("{name}.crt"))).ok()?;
            Some((name, kontiki_pki::expires_unix_s(&pem).ok()?))
        })
    }
}

impl Signers {
    fn load(dir: &std::path::Path) -> Result<Self> {
        Ok(Self {
            api: Arc::new(Authority::load_or_generate(dir, "api-ca", API_CA_NAME)?),
            peers: Authority::load_or_generate(dir, "peer-ca", PEER_CA_NAME)?,
            front_proxy: Authority::load_or_generate(dir, "front-proxy-ca", FRONT_PROXY_CA_NAME)?,
            token_key_pem: kontiki_pki::token_key(dir)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_issuer_accepts_the_generated_key() {
        let dir = tempfile::tempdir().unwrap();
        let pem = Signers::load(dir.path()).unwrap().token_key_pem;
        let issuer = |pem: &str| TokenIssuer::from_pem(pem);
        assert_eq!(issuer(&pem).unwrap().jwks(), issuer(&pem).unwrap().jwks());
        assert!(issuer("-----BEGIN PRIVATE KEY-----\nAA==\n").is_err());
    }
}
