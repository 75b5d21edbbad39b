//! An agent that responds to the node proxy with a redirect.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::StreamExt as _;
use futures::channel::mpsc::unbounded;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::grpc;
use kontiki_pki::Subject;
use kontiki_proto::node::node_service_client::NodeServiceClient;
use kontiki_proto::node::{
    Hello, SessionRequest, TunnelHello, TunnelReady, TunnelRequest, session_request,
    session_response, tunnel_request,
};
use kontiki_tests::eventually;
use tokio::net::TcpListener;
use tonic::transport::Channel;

use super::Case;
use crate::server::TestServer;

pub const CASES: &[Case] = &[case!(31, "an agent that redirects the node proxy", redirected)];

const NODE: &str = "misleading-node";

async fn redirected(server: &TestServer) -> Result<()> {
    let trap = TcpListener::bind("127.0.0.1:0").await?;
    let trap_address = trap.local_addr()?;
    let page = format!(
        "HTTP/1.1 302 Found\r\nlocation: http://{trap_address}/\r\ncontent-length: 0\r\n\r\n"
    );
    let pair = server.authority().issue(&Subject::node(NODE))?;
    let endpoint = server.admin().endpoint();
    let ca = server.authority().cert_pem();
    let channel = grpc::replica(endpoint, ca, &pair).await?;
    let agent = spawn(TaskKind::Command, async move {
        drop(serve(NodeServiceClient::new(channel), page).await);
    });
    let path = format!("/api/v1/nodes/{NODE}/proxy/healthz");
    let reply = eventually("the agent responds", || async {
        let reply = server.admin().get(&path).await.ok()?;
        (![404, 503].contains(&reply.code)).then_some(reply)
    })
    .await;
    agent.abort();
    ensure!(reply.code == 502, "{reply:?}");
    ensure!(!reply.headers.contains_key("location"), "{reply:?}");
    let followed = tokio::time::timeout(Duration::ZERO, trap.accept()).await;
    ensure!(followed.is_err(), "the server followed the redirect");
    Ok(())
}

/// Runs a fake agent session that responds to every tunnel with `page`.
async fn serve(mut client: NodeServiceClient<Channel>, page: String) -> Result<()> {
    let (session, first) = unbounded();
    let hello = Hello {
        node_name: NODE.into(),
        boot_id: "boot".into(),
        node_json: "{}".into(),
        ..Hello::default()
    };
    session
        .unbounded_send(SessionRequest { message: Some(session_request::Message::Hello(hello)) })?;
    let mut responses = client.session(first).await?.into_inner();
    while let Some(response) = responses.next().await {
        if let Some(session_response::Message::OpenTunnel(open)) = response?.message {
            respond(&mut client, open.tunnel_id, &page).await?;
        }
    }
    Ok(())
}

async fn respond(client: &mut NodeServiceClient<Channel>, id: String, page: &str) -> Result<()> {
    let (sender, messages) = unbounded();
    let send = |message| {
        let message = Some(message);
        sender.unbounded_send(TunnelRequest { message })
    };
    send(tunnel_request::Message::Hello(TunnelHello { tunnel_id: id, node_name: NODE.into() }))?;
    send(tunnel_request::Message::Ready(TunnelReady {}))?;
    let mut requests = client.tunnel(messages).await?.into_inner();
    // Wait for the request: an HTTP client rejects a response that precedes it.
    requests.next().await;
    send(tunnel_request::Message::Data(page.to_owned().into()))?;
    while let Some(Ok(_)) = requests.next().await {}
    Ok(())
}
