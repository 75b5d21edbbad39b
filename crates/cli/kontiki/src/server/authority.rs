//! The authorities of a server, and the certificates that it signs for machines that join.

mod joins;
mod rotation;
mod upkeep;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use anyhow::{Context as _, Result};
pub use joins::Joins;
use kontiki_apiserver::TokenIssuer;
use kontiki_rest::tls::ClientCerts;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Interest, Revision, Snapshot, Store, Subscription};
pub use rotation::Rotation;

use super::PKI;
use super::directory::Addresses;
use crate::config::ServerConfig;
use crate::join::SERVER_FILES;
use crate::pki::{self, API_CA_NAME, Authority, FRONT_PROXY_CA_NAME, PEER_CA_NAME, Pair, Subject};
use crate::{files, kubeconfig, renewal};

/// The authorities of the cluster.
pub struct Authorities {
    /// Verifies client certificates, including those that a gateway forwards.
    pub clients: ClientCerts,
    dir: PathBuf,
    kubeconfig: PathBuf,
    addresses: Mutex<Addresses>,
    now: Mutex<Arc<Signers>>,
    /// Revision of the last step of a rotation that was taken in.
    followed: Mutex<Revision>,
    /// See `digest_in_use`.
    in_use: Mutex<String>,
    /// See `follow_token_keys`.
    token_keys: OnceLock<Subscription>,
}

/// The authorities at one moment: they change when they are rotated.
pub struct Signers {
    /// Signs the gateway, users and nodes.
    pub api: Arc<Authority>,
    /// Signs replicas.
    pub peers: Authority,
    /// Signs what replicas show to aggregated API servers.
    pub front_proxy: Authority,
    /// Signs ServiceAccounts' tokens: a private key in PEM.
    pub token_key_pem: String,
}

impl Authorities {
    /// Reads them from the data directory, or makes them at the first start of a cluster, together with an
    /// administrator's kubeconfig.
    pub fn load(config: &ServerConfig) -> Result<Self> {
        let dir = config.data_dir.join(PKI);
        let signers = Signers::load(&dir)?;
        let authorities = Self {
            clients: ClientCerts::under(signers.api.cert_pem())?,
            dir,
            kubeconfig: config.data_dir.join("kubeconfig"),
            addresses: Mutex::new(Addresses::configured(config)),
            in_use: Mutex::new(renewal::digest(signers.api.cert_pem())),
            now: Mutex::new(Arc::new(signers)),
            followed: Mutex::default(),
            token_keys: OnceLock::new(),
        };
        // An existing one lists the members, which are not known before the state is loaded.
        if !authorities.kubeconfig.exists() {
            authorities.write_kubeconfig()?;
        }
        Ok(authorities)
    }

    /// Sets the addresses for the next kubeconfig and server certificate.
    pub fn set_addresses(&self, addresses: Addresses) {
        *self
            .addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    fn addresses(&self) -> Addresses {
        let addresses = self.addresses.lock();
        addresses.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// As they are now.
    pub fn now(&self) -> Arc<Signers> {
        self.now
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// The digest of the authorities that this replica's ports go by. For a moment after a step of a rotation, these are not
    /// yet those of `now`.
    pub fn digest_in_use(&self) -> String {
        let in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        in_use.clone()
    }

    /// Notes that the ports show certificates that are good under these authorities.
    pub fn note_in_use(&self, signers: &Signers) {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        *in_use = renewal::digest(signers.api.cert_pem());
    }

    /// Updates the key directory to the latest step of a rotation, and applies it. This is cheap if nothing has changed, so
    /// callers that need the authorities for a given state call it first.
    pub fn follow(&self, snapshot: &Snapshot) -> Result<()> {
        let revision = Rotation::revision(snapshot);
        let mut followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        if *followed != revision
            && let Some(rotation) = Rotation::of(snapshot)
        {
            self.adopt(&rotation)?;
            *followed = revision;
        }
        Ok(())
    }

    /// Keeps the keys of ServiceAccount tokens in line with the rotation. They change while the step is applied, because nodes
    /// request new tokens as soon as they hear of it.
    pub fn follow_token_keys(&self, store: &Store, issuer: Arc<TokenIssuer>) {
        let (followed_store, followed) = (store.clone(), Mutex::new(0));
        let update = Arc::new(move || {
            let mut followed = followed.lock().unwrap_or_else(PoisonError::into_inner);
            let snapshot = followed_store.snapshot();
            let revision = Rotation::revision(&snapshot);
            if std::mem::replace(&mut *followed, revision) != revision
                && let Some(rotation) = Rotation::of(&snapshot)
                && let Some((signing, others)) = rotation.token_keys()
                && let Err(error) = issuer.set_keys(signing, &others)
            {
                tracing::error!(%error, "failed to load the keys of ServiceAccount tokens");
            }
        });
        let interest = Interest::resource(CONFIGURATION);
        self.token_keys
            .get_or_init(|| store.subscribe(&interest, update.clone()));
        update();
    }

    fn adopt(&self, rotation: &Rotation) -> Result<()> {
        let mut changed = false;
        for (name, content) in &rotation.files {
            let path = self.dir.join(name);
            // Of the state only what a snapshot's keys may name; and a file that is as it should be stays.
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
            *self.now.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(signers);
            tracing::info!(
                step = rotation.step.as_str(),
                "the cluster's authorities have changed"
            );
        }
        Ok(())
    }

    /// Writes the administrator's kubeconfig to the data directory, with a valid certificate.
    pub fn write_kubeconfig(&self) -> Result<()> {
        let api = self.now().api.clone();
        let admin = api.ensure(&self.dir, "admin", &Subject::admin())?;
        let Addresses {
            endpoint, replicas, ..
        } = self.addresses();
        let server = format!("https://{endpoint}");
        kubeconfig::write_with_replicas(
            &self.kubeconfig,
            &server,
            &replicas,
            api.cert_pem(),
            &admin,
        )
    }

    /// The files of `join::SERVER_FILES`, which every replica has.
    pub fn files(&self) -> BTreeMap<String, String> {
        let now = self.now();
        let (api, peers, front_proxy) = (now.api.pair(), now.peers.pair(), now.front_proxy.pair());
        let contents = [
            &api.cert_pem,
            &api.key_pem,
            &peers.cert_pem,
            &peers.key_pem,
            &front_proxy.cert_pem,
            &front_proxy.key_pem,
            &now.token_key_pem,
        ];
        let named = SERVER_FILES.into_iter().zip(contents);
        named
            .map(|(name, content)| (name.to_owned(), content.clone()))
            .collect()
    }

    /// The API's server certificate, renewed if necessary. During a rotation, the old one is used until its authority is
    /// removed, because pods and kubeconfigs don't trust the new one yet.
    pub fn gateway_pair(&self, config: &ServerConfig) -> Result<Pair> {
        let hosts = [config.certificate_hosts(), self.addresses().hosts].concat();
        let subject = Subject::gateway(&hosts);
        self.now().api.ensure_shown(&self.dir, "gateway", &subject)
    }

    /// SHA-256 of the authority that a joining machine meets: the one that signed what this replica shows.
    pub fn shown_digest(&self) -> Result<String> {
        let shown = files::read(&self.dir.join("gateway.crt"))?;
        let shown = pki::first_der(&shown)?;
        let now = self.now();
        let mut all = pki::each_pem(now.api.cert_pem());
        let signer = all.find(|ca| pki::is_signed_by(&shown, ca).unwrap_or(false));
        pki::digest_of_pem(signer.context("gateway.crt is of no authority of this cluster")?)
    }

    /// The client certificate for aggregated API servers, renewed if necessary.
    pub fn front_proxy_pair(&self) -> Result<Pair> {
        let subject = Subject::front_proxy();
        let now = self.now();
        now.front_proxy
            .ensure(&self.dir, "front-proxy-client", &subject)
    }

    /// The certificate of the peer port, renewed if necessary.
    pub fn peer_pair(&self, replica_id: u64) -> Result<Pair> {
        let subject = Subject::peer(replica_id);
        self.now().peers.ensure(&self.dir, "peer", &subject)
    }

    /// When each certificate of this replica ends, in seconds since the Unix epoch.
    pub fn ends(&self) -> impl Iterator<Item = (&'static str, i64)> {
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
            Some((name, pki::expires_unix_s(&pem).ok()?))
        })
    }
}

impl Signers {
    fn load(dir: &std::path::Path) -> Result<Self> {
        Ok(Self {
            api: Arc::new(Authority::load_or_generate(dir, "api-ca", API_CA_NAME)?),
            peers: Authority::load_or_generate(dir, "peer-ca", PEER_CA_NAME)?,
            front_proxy: Authority::load_or_generate(dir, "front-proxy-ca", FRONT_PROXY_CA_NAME)?,
            token_key_pem: pki::token_key(dir)?,
        })
    }
}
