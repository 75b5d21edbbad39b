//! Joining with invalid tokens, and joining through a man in the middle.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use kontiki_pki::{Authority, Subject, Token, digest_of_pem};
use kontiki_proto::cluster::{
    CreateTokenRequest, CreateTokenResponse, JoinNodeRequest, JoinServerRequest,
};
use kontiki_tests::kontiki_binary;
use prost::Message;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio_rustls::TlsAcceptor;

use super::extensions::tls_config;
use super::grpc::{self, framed};
use super::{Case, MIB};
use crate::server::TestServer;

pub const CASES: &[Case] = &[
    case!(33, "join tokens that are wrong or of another role", tokens),
    case!(33, "brute-forced join tokens", brute_force).with_memory(128 * MIB),
    case!(34, "a man in the middle of a join", man_in_the_middle),
];

const JOIN_NODE: &str = "/kontiki.cluster.v1.JoinService/JoinNode";
const JOIN_SERVER: &str = "/kontiki.cluster.v1.JoinService/JoinServer";
const CREATE_TOKEN: &str = "/kontiki.cluster.v1.ClusterService/CreateToken";
const UNAUTHENTICATED: &str = "16";
const RESOURCE_EXHAUSTED: &str = "8";
const GUESSES: usize = 10_000;
/// Concurrent guesses.
const CONCURRENCY: usize = 100;
/// Most guesses from one address that are verified before rate limiting starts; enough for a person
/// who mistypes.
const MAX_VERIFIED: usize = 200;

fn node_request(token: &str) -> Vec<u8> {
    let request = JoinNodeRequest {
        token: token.into(),
        node_name: "joining".into(),
        csr_pem: String::new(),
    };
    request.encode_to_vec()
}

fn server_request(token: &str) -> Vec<u8> {
    let request = JoinServerRequest {
        token: token.into(),
        name: "joining".into(),
        ..JoinServerRequest::default()
    };
    request.encode_to_vec()
}

async fn join(server: &TestServer, path: &str, message: &[u8]) -> Result<String> {
    let body = framed(message, message.len());
    Ok(grpc::call(&server.anonymous(), path, body).await?.0)
}

async fn create_token(server: &TestServer, role: &str) -> Result<String> {
    let request = CreateTokenRequest { role: role.into(), ..CreateTokenRequest::default() };
    let message = request.encode_to_vec();
    let body = framed(&message, message.len());
    let (code, reply) = grpc::call(server.admin(), CREATE_TOKEN, body).await?;
    ensure!(code == "0", "failed to create a token: {code}");
    Ok(CreateTokenResponse::decode(&reply[5..])?.token)
}

async fn tokens(server: &TestServer) -> Result<()> {
    let node_token = create_token(server, "node").await?;
    let server_token = create_token(server, "server").await?;
    let token = Token::parse(&node_token)?;
    let rotated = Token::generate(token.ca_digest.clone()).to_string();
    let wrong = Token { secret: "0".repeat(32), ..token.clone() }.to_string();
    let long = "K1.".repeat(100_000);
    for (path, message) in [
        (JOIN_NODE, node_request("")),
        (JOIN_NODE, node_request("nonsense")),
        (JOIN_NODE, node_request(&rotated)),
        (JOIN_NODE, node_request(&wrong)),
        (JOIN_NODE, node_request(&server_token)),
        (JOIN_SERVER, server_request(&node_token)),
        (JOIN_SERVER, server_request(&rotated)),
    ] {
        let code = join(server, path, &message).await?;
        ensure!(code == UNAUTHENTICATED, "{path}: {code}");
    }
    let code = join(server, JOIN_NODE, &node_request(&long)).await?;
    ensure!(code != "0", "a long token: {code}");
    let secret = &token.secret;
    ensure!(!server.log().contains(secret), "the server logs the secret");
    ensure!(!server.audit_log().contains(secret), "the audit log has the secret");
    Ok(())
}

/// Guessing cannot find a 128-bit secret, but it must not keep the server busy either.
async fn brute_force(server: &TestServer) -> Result<()> {
    let digest = digest_of_pem(server.authority().cert_pem())?;
    let connection = server.anonymous().http2().await?;
    let mut codes = Vec::new();
    for _ in 0..GUESSES / CONCURRENCY {
        let guesses = (0..CONCURRENCY).map(|_| {
            let message = node_request(&Token::generate(digest.clone()).to_string());
            let body = framed(&message, message.len());
            grpc::call_on(connection.clone(), server.anonymous(), JOIN_NODE, body)
        });
        codes.extend(try_join_all(guesses).await?.into_iter().map(|(code, _)| code));
    }
    let count = |expected: &str| codes.iter().filter(|code| *code == expected).count();
    let verified = count(UNAUTHENTICATED);
    let limited = count(RESOURCE_EXHAUSTED);
    ensure!(verified + limited == GUESSES, "{verified} + {limited} of {GUESSES}");
    ensure!((1..=MAX_VERIFIED).contains(&verified), "{verified} guesses were verified");
    Ok(())
}

/// An agent must not send its token's secret to a server whose certificate is from another CA.
async fn man_in_the_middle(server: &TestServer) -> Result<()> {
    let foreign = Authority::generate("kontiki")?;
    let pair = foreign.issue(&Subject::api_server(&[]))?;
    let mut tls = tls_config(&pair)?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let tls = TlsAcceptor::from(std::sync::Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let endpoint = listener.local_addr()?.to_string();
    let token = Token::generate(digest_of_pem(server.authority().cert_pem())?).to_string();
    let data_dir = server.scratch().join("joining");
    let mut agent = Command::new(kontiki_binary());
    agent
        .args(["agent", "--join", &endpoint, "--token", &token, "--data-dir"])
        .arg(&data_dir)
        .kill_on_drop(true);
    let connected = AtomicBool::new(false);
    let listening = async {
        let mut received = Vec::new();
        loop {
            let (tcp, _) = listener.accept().await?;
            connected.store(true, Ordering::Relaxed);
            // A client that aborts the handshake has sent no data.
            if let Ok(mut stream) = tls.accept(tcp).await {
                let _ = stream.read_to_end(&mut received).await;
            }
            ensure!(received.is_empty(), "the agent sent {} bytes", received.len());
        }
    };
    let output = tokio::select! {
        output = agent.output() => output.context("failed to start the agent")?,
        result = listening => return result,
    };
    ensure!(connected.load(Ordering::Relaxed), "the agent never connected");
    ensure!(!output.status.success(), "the agent joined");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(stderr.lines().any(|line| line.starts_with("kontiki: ")), "{stderr}");
    let secret = token.rsplit('.').next().unwrap_or_default();
    ensure!(!stderr.contains(secret), "the error message contains the secret");
    Ok(())
}
