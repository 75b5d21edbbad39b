//! Joins a cluster with a token, on the side of the joining machine.
//!
//! A token is `K1.DIGEST.ID.SECRET`: the version of the format, the SHA-256 hash of the API authority's certificate, and the id
//! and secret of the token. The server's certificate chain is checked against this hash during the TLS handshake, before the
//! secret is sent, so a man in the middle learns nothing.

mod pinned;
mod rejoin;

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_proto::cluster::join_service_client::JoinServiceClient;
use kontiki_proto::cluster::{
    JoinGatewayRequest, JoinNodeRequest, JoinServerRequest, JoinServerResponse,
};

pub(crate) use self::rejoin::Rejoin;
use crate::client::refused;
use crate::config::{AgentConfig, GatewayConfig, JoinConfig, ServerConfig};
use crate::files;
use crate::pki::{self, Pair, Subject};

const VERSION: &str = "K1";
const DIGEST_CHARS: usize = 64;
/// The file, beside the certificate, with the id of the last token that this machine has used.
const USED_TOKEN: &str = "join-token-id";
/// Characters of a token's id.
pub const ID_CHARS: usize = 6;
/// Characters of a token's secret: 128 bits.
pub const SECRET_CHARS: usize = 32;

/// A join token, taken apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// SHA-256 of the API authority's certificate, in hex.
    pub ca_digest: String,
    /// Id, not secret.
    pub id: String,
    /// Secret.
    pub secret: String,
}

impl Token {
    /// A token for the cluster with this authority.
    pub fn generate(ca_digest: String) -> Self {
        Self {
            ca_digest,
            id: random_hex(ID_CHARS / 2),
            secret: random_hex(SECRET_CHARS / 2),
        }
    }

    /// Reads a token.
    pub fn parse(text: &str) -> Result<Self> {
        let parts: Vec<&str> = text
            .trim_start_matches('\u{feff}')
            .trim()
            .split('.')
            .collect();
        let hex = |part: &str, length| {
            part.len() == length && part.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        match parts.as_slice() {
            [VERSION, digest, id, secret]
                if hex(digest, DIGEST_CHARS) && hex(id, ID_CHARS) && hex(secret, SECRET_CHARS) =>
            {
                Ok(Self {
                    ca_digest: digest.to_string(),
                    id: id.to_string(),
                    secret: secret.to_string(),
                })
            }
            _ => bail!(
                "this is no join token; copy the first line that `kontiki token create` prints"
            ),
        }
    }
}

impl std::fmt::Display for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{VERSION}.{}.{}.{}",
            self.ca_digest, self.id, self.secret
        )
    }
}

/// Returns `n_bytes` random bytes in hexadecimal.
pub fn random_hex(n_bytes: usize) -> String {
    let mut text = String::new();
    while text.len() < 2 * n_bytes {
        text.push_str(&format!("{:016x}", SystemRandom.bits()));
    }
    text.truncate(2 * n_bytes);
    text
}

/// Gets a node's certificate unless it has one.
pub async fn node(config: &AgentConfig, join: &JoinConfig) -> Result<Vec<String>> {
    let dir = config.data_dir.join("pki");
    Machine::node(config).join_once(&dir, join).await
}

/// Gets a gateway's certificate unless it has one.
pub async fn gateway(config: &GatewayConfig, join: &JoinConfig) -> Result<Vec<String>> {
    let dir = config.data_dir.join("pki");
    Machine::Gateway(config.clone()).join_once(&dir, join).await
}

/// A machine that gets a client certificate by joining.
enum Machine {
    Node { name: String },
    Gateway(GatewayConfig),
}

/// A replica's refusal of a join.
#[derive(Debug)]
struct Refusal(tonic::Status);

impl Refusal {
    fn code_of(error: &anyhow::Error) -> Option<tonic::Code> {
        error.downcast_ref::<Self>().map(|it| it.0.code())
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0.message())
    }
}

impl std::error::Error for Refusal {}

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
                Subject::remote_gateway(&config.name, config.certificate_hosts())
            }
        }
    }

    /// Joins unless there is a certificate with its key. `Rejoin` replaces one that does not work.
    async fn join_once(&self, dir: &Path, join: &JoinConfig) -> Result<Vec<String>> {
        match Pair::load(dir, self.role()) {
            Ok(Some(pair)) if pair.is_consistent() => Ok(Vec::new()),
            _ => self.join(dir, join, None).await,
        }
    }

    /// Gets a certificate for `key_pem` or a new key, and saves it. Returns the endpoints of all replicas.
    async fn join(
        &self,
        dir: &Path,
        join: &JoinConfig,
        key_pem: Option<&str>,
    ) -> Result<Vec<String>> {
        let text = join.token()?;
        let token = Token::parse(&text)?;
        let key_pem = key_pem.map_or_else(pki::generate_key, |pem| Ok(pem.to_owned()))?;
        let csr_pem = pki::request_for(&key_pem)?;
        let mut client = JoinServiceClient::new(pinned::channel(&join.endpoint, &token).await?);
        let answer = match self {
            Self::Node { name } => {
                let request = JoinNodeRequest {
                    token: text,
                    node_name: name.clone(),
                    csr_pem,
                };
                let answer = client.join_node(request).await.map(|it| it.into_inner());
                answer.map(|it| (it.certificate_pem, it.ca_pem, it.server_endpoints))
            }
            Self::Gateway(config) => {
                let request = JoinGatewayRequest {
                    token: text,
                    name: config.name.clone(),
                    hosts: config.certificate_hosts(),
                    csr_pem,
                };
                let answer = client.join_gateway(request).await.map(|it| it.into_inner());
                answer.map(|it| (it.certificate_pem, it.ca_pem, it.server_endpoints))
            }
        };
        let (cert_pem, ca_pem, endpoints) = answer
            .map_err(Refusal)
            .with_context(|| format!("{} refuses this {}", join.endpoint, self.role()))?;
        check_authority(&ca_pem, &token, &join.endpoint)?;
        check_issued(&cert_pem)?;
        files::create_private_dir(dir)?;
        files::write_private(&dir.join("ca.crt"), ca_pem.as_bytes())?;
        // The pair follows the authorities, because its existence means that the machine has joined.
        Pair { cert_pem, key_pem }.save(dir, self.role())?;
        note_token(dir, &token)?;
        Ok(endpoints)
    }
}

/// Refuses a certificate that has just been issued, but is out of date here.
pub(crate) fn check_issued(cert_pem: &str) -> Result<()> {
    pki::check_dates(cert_pem).map_err(|problem| {
        anyhow::anyhow!(
            "the new certificate {problem}; correct the clock of this machine or of the replica"
        )
    })
}

fn note_token(dir: &Path, token: &Token) -> Result<()> {
    files::write_private(&dir.join(USED_TOKEN), token.id.as_bytes())
}

fn used_token(dir: &Path) -> Option<String> {
    files::read(&dir.join(USED_TOKEN)).ok()
}

/// While authorities rotate, there are two, and the token names the one that servers show.
fn check_authority(ca_pem: &str, token: &Token, endpoint: &str) -> Result<()> {
    let named = |ca| pki::digest_of_pem(ca).is_ok_and(|digest| digest == token.ca_digest);
    if !pki::each_pem(ca_pem).any(named) {
        bail!("{endpoint} answered with another cluster's authority");
    }
    Ok(())
}

/// Gets a replica's id, keys and peers. The keys are written; the rest is the caller's to keep.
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
    let answer = client
        .join_server(request)
        .await
        .map_err(refused)
        .with_context(|| format!("{} refuses this replica", join.endpoint))?
        .into_inner();
    check_settings(&answer.settings, config)?;
    save_keys(&config.data_dir.join("pki"), &answer)?;
    Ok(answer)
}

/// With networks of its own a replica would give addresses that nobody else knows.
fn check_settings(theirs: &HashMap<String, String>, config: &ServerConfig) -> Result<()> {
    let own = config.shared();
    let differences: Vec<String> = own
        .iter()
        .filter_map(|(name, own)| {
            let theirs = theirs.get(name).filter(|theirs| *theirs != own)?;
            Some(format!("{name} {theirs} instead of {own}"))
        })
        .collect();
    if !differences.is_empty() {
        bail!(
            "this replica has to be configured as the others: {}",
            differences.join(", ")
        );
    }
    Ok(())
}

/// Files that a joining replica gets.
pub const SERVER_FILES: [&str; 7] = [
    "api-ca.crt",
    "api-ca.key",
    "peer-ca.crt",
    "peer-ca.key",
    "front-proxy-ca.crt",
    "front-proxy-ca.key",
    pki::TOKEN_KEY,
];

fn save_keys(dir: &Path, answer: &JoinServerResponse) -> Result<()> {
    files::create_private_dir(dir)?;
    for name in SERVER_FILES {
        let Some(content) = answer.pki_files.get(name) else {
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
    fn a_replica_with_other_networks_is_told_the_clusters() {
        let config = ServerConfig::default();
        let mut theirs: HashMap<_, _> = config.shared().into_iter().collect();
        check_settings(&theirs, &config).unwrap();
        check_settings(&HashMap::new(), &config).unwrap();
        theirs.insert("cluster-cidr".into(), "10.10.0.0/16".into());
        let error = check_settings(&theirs, &config).unwrap_err().to_string();
        assert!(error.contains("cluster-cidr 10.10.0.0/16"), "{error}");
    }

    #[test]
    fn tokens_read_back_and_everything_else_is_refused() {
        let token = Token::generate("ab".repeat(32));
        assert_eq!(Token::parse(&token.to_string()).unwrap(), token);
        assert_ne!(token, Token::generate("ab".repeat(32)));
        let text = token.to_string();
        for bad in [
            "",
            "K1",
            "K2.a.b.c",
            &text[1..],
            &text[..text.len() - 1],
            &format!("{text}0"),
        ] {
            assert!(Token::parse(bad).is_err(), "{bad}");
        }
    }
}
