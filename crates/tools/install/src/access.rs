//! Reaches the cluster with the credentials that the services of this machine have.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use http::header::CONTENT_TYPE;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::grpc;
use kontiki_client::https::Response;
use kontiki_client::typed::Decode;
use kontiki_config::{AgentConfig, KUBECONFIG, PKI, ServerConfig};
use kontiki_failover::replica_picker;
use kontiki_join::renewal::CertificateFiles;
use kontiki_pki::{CertKeyPair, Token};
use kontiki_proto::cluster::{
    CreateTokenRequest, DeleteTokenRequest, GetStatusRequest, GetStatusResponse,
};
use serde_json::Value;

use crate::machine::RoleConfig;

/// How long one request may take. A replica that waits for its peers accepts connections but does
/// not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The lifetime of a join token that is created for one installation.
const TOKEN_TTL_S: u32 = 3600;

/// Limits the time of a request.
pub async fn with_timeout<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, request).await.ok();
    response.with_context(|| format!("no response within {} s", REQUEST_TIMEOUT.as_secs()))?
}

pub async fn get<T: Decode>(client: &ApiClient, path: &str) -> Result<T> {
    with_timeout(client.get(path)).await?.decode()
}

pub async fn status(admin: &ClientConfig) -> Result<GetStatusResponse> {
    let request = async {
        let mut cluster = grpc::cluster(admin).await?;
        grpc::call(cluster.get_status(GetStatusRequest {})).await
    };
    with_timeout(request).await
}

/// Creates a join token. `role` is the value of `kontiki token create --role`.
pub async fn create_token(admin: &ClientConfig, role: &str) -> Result<Token> {
    let request = async {
        let request = CreateTokenRequest { role: role.to_owned(), ttl_s: TOKEN_TTL_S };
        let mut cluster = grpc::cluster(admin).await?;
        Token::parse(&grpc::call(cluster.create_token(request)).await?.token)
    };
    with_timeout(request).await
}

pub async fn delete_token(admin: &ClientConfig, id: String) -> Result<()> {
    let request = async {
        let mut cluster = grpc::cluster(admin).await?;
        grpc::call(cluster.delete_token(DeleteTokenRequest { id })).await
    };
    with_timeout(request).await.map(drop)
}

/// Sends a request with a JSON body, which for `PATCH` is a merge patch.
pub async fn send(client: &ApiClient, method: &str, path: &str, body: &Value) -> Result<Response> {
    let merge_patch = [(CONTENT_TYPE, "application/merge-patch+json")];
    let headers = if method == "PATCH" { &merge_patch[..] } else { &[] };
    with_timeout(client.send_with(method, path, headers, body.to_string().into())).await
}

/// The `host:port` at which this machine reaches one of its own listeners. It stays valid when the
/// machine's address changes.
pub fn local_endpoint(mut listen: SocketAddr) -> String {
    if listen.ip().is_unspecified() {
        listen.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    listen.to_string()
}

/// The administrator's kubeconfig, which a replica keeps up to date.
pub fn kubeconfig(replica: &ServerConfig) -> PathBuf {
    replica.data_dir.join(KUBECONFIG)
}

/// The administrator's access to the replica of this machine, even if its kubeconfig names a shared
/// address.
pub fn admin(replica: &ServerConfig) -> Result<ClientConfig> {
    let pair = CertKeyPair::load(&replica.data_dir.join(PKI), "admin")?
        .context("the replica has not written its keys yet")?;
    let endpoint = local_endpoint(replica.listen);
    Ok(client(&endpoint, replica.ca_pem()?, Some(pair)))
}

/// A node's access to each replica that it knows.
pub fn node(config: &AgentConfig) -> Result<Vec<ClientConfig>> {
    let files = CertificateFiles { dir: config.data_dir.join(PKI), name: "node" };
    let credentials = files.load()?.context("the node has not joined yet")?;
    let mut configured = config.servers.clone();
    configured.extend(config.join.iter().map(|join| join.endpoint.clone()));
    let endpoints = replica_picker(&configured, &config.data_dir).candidates();
    let own = client("", credentials.ca_pem, Some(credentials.pair));
    Ok(endpoints.iter().map(|endpoint| own.at(endpoint)).collect())
}

pub fn client(endpoint: &str, ca_pem: String, identity: Option<CertKeyPair>) -> ClientConfig {
    ClientConfig {
        server: format!("https://{endpoint}"),
        ca_pem,
        identity,
        token: None,
        options: Default::default(),
    }
}

/// The digests of the authorities in a bundle. There are two during a rotation.
pub fn digests(ca_pem: &str) -> Vec<String> {
    kontiki_pki::each_pem(ca_pem).flat_map(kontiki_pki::digest_of_pem).collect()
}

fn trusts(config: &impl RoleConfig, digest: &String) -> bool {
    config.ca_pem().is_ok_and(|it| digests(&it).contains(digest))
}

pub fn is_token_for(token: &Token, config: &impl RoleConfig) -> bool {
    trusts(config, &token.ca_digest)
}

pub fn is_same_cluster(client: &ClientConfig, config: &impl RoleConfig) -> bool {
    digests(&client.ca_pem).iter().any(|it| trusts(config, it))
}
