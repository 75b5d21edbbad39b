//! The client side of joining: exchanges a join token for a certificate or, for a replica, for the
//! cluster's keys.
//!
//! The server's certificate chain is checked against the digest in the token during the TLS
//! handshake, before the secret is sent, so a man in the middle learns nothing.

mod pinned;
mod rejoin;
pub mod renewal;
pub mod successor;

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use kontiki_client::grpc;
use kontiki_config::{AgentConfig, GatewayConfig, InheritedSettings, JoinConfig, ServerConfig};
use kontiki_io::files;
use kontiki_pki::{CertKeyPair, SERVER_FILES, Subject, Token};
use kontiki_proto::cluster::join_service_client::JoinServiceClient;
use kontiki_proto::cluster::{
    JoinGatewayRequest, JoinNodeRequest, JoinServerRequest, JoinServerResponse,
};

pub use self::rejoin::Rejoin;

/// The file, beside the certificate, with the id of the last token that this machine has used.
const USED_TOKEN: &str = "join-token-id";

/// Gets a node's certificate unless it has one. Returns the replicas' endpoints if it has joined.
pub async fn node(config: &AgentConfig, join: &JoinConfig) -> Result<Vec<String>> {
    Machine::node(config).join_once(&config.data_dir.join("pki"), join).await
}

/// Gets a gateway's certificate unless it has one.
pub async fn gateway(config: &GatewayConfig, join: &JoinConfig) -> Result<Vec<String>> {
    Machine::Gateway(config.clone()).join_once(&config.data_dir.join("pki"), join).await
}

/// A machine that gets a client certificate by joining.
enum Machine {
    Node { name: String },
    Gateway(GatewayConfig),
}

/// A replica's refusal of a join.
#[derive(Debug)]
struct Rejection(tonic::Status);

impl Rejection {
    fn code_of(error: &anyhow::Error) -> Option<tonic::Code> {
        error.downcast_ref::<Self>().map(|it| it.0.code())
    }
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0.message())
    }
}

impl std::error::Error for Rejection {}

impl Machine {
    fn node(config: &AgentConfig) -> Self {
        let name = config.node_name.clone();
        Self::Node { name }
    }

    /// The role, which is also the name of the certificate's files.
    const fn role(&self) -> &'static str {
        match self {
            Self::Node { .. } => "node",
            Self::Gateway(_) => "gateway",
        }
    }

    fn subject(&self) -> Subject {
        match self {
            Self::Node { name } => Subject::node(name),
            Self::Gateway(config) => {
                Subject::standalone_gateway(&config.name, config.certificate_hosts())
            }
        }
    }

    /// Joins unless the machine already has a certificate and the matching key. [`Rejoin`] replaces
    /// a certificate that no longer works.
    async fn join_once(&self, dir: &Path, join: &JoinConfig) -> Result<Vec<String>> {
        match CertKeyPair::load(dir, self.role()) {
            Ok(Some(pair)) if pair.is_consistent() => Ok(Vec::new()),
            _ => self.join(dir, join, None).await,
        }
    }

    /// Gets a certificate for `key_pem` or a new key, and saves it. Returns the endpoints of all
    /// replicas.
    async fn join(
        &self,
        dir: &Path,
        join: &JoinConfig,
        key_pem: Option<&str>,
    ) -> Result<Vec<String>> {
        let text = join.token()?;
        let token = Token::parse(&text)?;
        let key_pem = key_pem.map_or_else(kontiki_pki::generate_key, |pem| Ok(pem.to_owned()))?;
        let csr_pem = kontiki_pki::request_for(&key_pem)?;
        let mut client = JoinServiceClient::new(pinned::channel(&join.endpoint, &token).await?);
        let response = match self {
            Self::Node { name } => {
                let request = JoinNodeRequest { token: text, node_name: name.clone(), csr_pem };
                let response = client.join_node(request).await.map(|it| it.into_inner());
                response.map(|it| (it.certificate_pem, it.ca_pem, it.server_endpoints))
            }
            Self::Gateway(config) => {
                let request = JoinGatewayRequest {
                    token: text,
                    name: config.name.clone(),
                    hosts: config.certificate_hosts(),
                    csr_pem,
                };
                let response = client.join_gateway(request).await.map(|it| it.into_inner());
                response.map(|it| (it.certificate_pem, it.ca_pem, it.server_endpoints))
            }
        };
        let (cert_pem, ca_pem, endpoints) = response
            .map_err(Rejection)
            .with_context(|| format!("{} rejected this {}", join.endpoint, self.role()))?;
        check_authority(&ca_pem, &token, &join.endpoint)?;
        check_issued(&cert_pem)?;
        files::create_private_dir(dir)?;
        files::write_private(&dir.join("ca.crt"), ca_pem.as_bytes())?;
        // The pair is written last, because its existence means that the machine has joined.
        CertKeyPair { cert_pem, key_pem }.save(dir, self.role())?;
        record_token(dir, &token)?;
        Ok(endpoints)
    }
}

/// Rejects a freshly issued certificate that is not valid by this machine's clock.
pub(crate) fn check_issued(cert_pem: &str) -> Result<()> {
    kontiki_pki::check_dates(cert_pem).map_err(|problem| {
        anyhow::anyhow!(
            "the new certificate {problem}. Correct the clock of this machine or of the replica."
        )
    })
}

fn record_token(dir: &Path, token: &Token) -> Result<()> {
    files::write_private(&dir.join(USED_TOKEN), token.id.as_bytes())
}

fn used_token(dir: &Path) -> Option<String> {
    files::read(&dir.join(USED_TOKEN)).ok()
}

/// Fails unless the CA bundle contains the CA that the token pins. During a rotation, the bundle
/// has two CAs, and the token pins the one that servers present.
fn check_authority(ca_pem: &str, token: &Token, endpoint: &str) -> Result<()> {
    let is_pinned =
        |ca| kontiki_pki::digest_of_pem(ca).is_ok_and(|digest| digest == token.ca_digest);
    if !kontiki_pki::each_pem(ca_pem).any(is_pinned) {
        bail!("{endpoint} returned another cluster's certificate authority");
    }
    Ok(())
}

/// Joins as a replica. Writes the cluster's keys and settings; the caller stores the id and the
/// members from the response.
pub async fn server(config: &ServerConfig, join: &JoinConfig) -> Result<JoinServerResponse> {
    let text = join.token()?;
    let token = Token::parse(&text)?;
    let mut client = JoinServiceClient::new(pinned::channel(&join.endpoint, &token).await?);
    let request = JoinServerRequest {
        token: text,
        name: config.name.clone(),
        peer_endpoint: config.advertise_peer.clone(),
        api_endpoint: config.advertise.clone(),
    };
    let response = grpc::call(client.join_server(request))
        .await
        .with_context(|| format!("{} rejected this replica", join.endpoint))?;
    let inherited = inherit_settings(&response.settings, config)?;
    save_keys(&config.data_dir.join("pki"), &response)?;
    if !inherited.shared.is_empty() {
        inherited.save(&config.data_dir)?;
    }
    Ok(response)
}

/// Returns the cluster-wide settings that this replica has to inherit, which are those that its
/// config does not set and that differ from the defaults. Fails if the config sets a different
/// value, because the replica would then allocate addresses that the cluster does not route.
fn inherit_settings(
    cluster: &HashMap<String, String>,
    config: &ServerConfig,
) -> Result<InheritedSettings> {
    let mut inherited = InheritedSettings::default();
    let mut differences = Vec::new();
    for (key, own) in config.shared() {
        let Some(required) = cluster.get(&key).filter(|value| **value != own) else {
            continue;
        };
        if config.states(&key) {
            differences.push(format!("{key} {required} instead of {own}"));
        } else {
            inherited.shared.insert(key, required.clone());
        }
    }
    if !differences.is_empty() {
        let differences = differences.join(", ");
        bail!("this replica's settings must match the cluster's: {differences}");
    }
    Ok(inherited)
}

fn save_keys(dir: &Path, response: &JoinServerResponse) -> Result<()> {
    files::create_private_dir(dir)?;
    for name in SERVER_FILES {
        let Some(content) = response.pki_files.get(name) else {
            bail!("the cluster did not send {name}");
        };
        files::write_private(&dir.join(name), content.as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_settings_are_inherited_unless_the_config_states_others() {
        let mut config = ServerConfig::default();
        let mut cluster: HashMap<_, _> = config.shared().into_iter().collect();
        for same in [&cluster, &HashMap::new()] {
            assert!(inherit_settings(same, &config).unwrap().shared.is_empty());
        }
        cluster.insert("cluster-cidr".into(), "10.10.0.0/16".into());
        let inherited = inherit_settings(&cluster, &config).unwrap();
        assert_eq!(inherited.shared["cluster-cidr"], "10.10.0.0/16");
        config.stated.insert("cluster-cidr".into());
        let error = inherit_settings(&cluster, &config).unwrap_err().to_string();
        assert!(error.contains("cluster-cidr 10.10.0.0/16"), "{error}");
    }
}
