//! A standalone gateway process in front of a live cluster: its watchers share one upstream watch
//! and survive a leader failover, and replicas accept forwarded identities only from real gateways.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::{Client, Lines};
use kontiki_pki::CertKeyPair;
use kontiki_proto::api as proto;
use kontiki_proto::api::forward_request::Content;
use kontiki_proto::api::gateway_service_client::GatewayServiceClient;
use kontiki_tests::{CONFIG_MAPS, Gateway, LocalCluster, eventually};
use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};

const WATCHERS: usize = 200;
/// Longest wait for the next watch event.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn create(client: &Client, name: &str) {
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let body = Bytes::from(body.to_string());
    eventually("the ConfigMap is created", || async {
        let mut connection = client.connect().await.ok()?;
        let sent = connection.send("POST", CONFIG_MAPS, body.clone()).await.ok()?;
        // 409 means that an earlier attempt with an unknown outcome succeeded.
        matches!(sent.code, 201 | 409).then_some(())
    })
    .await;
}

async fn watch(client: &Client, query: &str) -> Lines {
    let mut connection = client.connect().await.unwrap();
    connection.stream(&format!("{CONFIG_MAPS}?watch=1&{query}")).await.unwrap()
}

/// Type and name of the next event.
async fn next(lines: &mut Lines) -> (String, String) {
    next_if_open(lines).await.expect("the watch ended")
}

/// Like `next`, but returns `None` if the watch has ended.
async fn next_if_open(lines: &mut Lines) -> Option<(String, String)> {
    let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await;
    let line = line.unwrap().unwrap()?;
    let event: Value = serde_json::from_slice(&line).unwrap();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Some((text(&event["type"]), text(&event["object"]["metadata"]["name"])))
}

fn added(name: &str) -> (String, String) {
    ("ADDED".to_owned(), name.to_owned())
}

/// The collection's resource version, once the cluster has published `kube-root-ca.crt` in it.
async fn revision(client: &Client) -> String {
    eventually("the CA certificate is published", || async {
        let list = client.get(&format!("{CONFIG_MAPS}?limit=1")).await.ok()?;
        let list = list.json().ok()?;
        list["items"].get(0)?;
        Some(list["metadata"]["resourceVersion"].as_str()?.to_owned())
    })
    .await
}

/// Reads a gauge from `/metrics`.
async fn gauge(client: &Client, name: &str) -> u64 {
    let response = client.get("/metrics").await.unwrap();
    let text = String::from_utf8(response.body.to_vec()).unwrap();
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("missing metric {name}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_share_one_upstream_watch_and_survive_failover() {
    let cluster = LocalCluster::up(3, 0);
    let gateway = Gateway::join(&cluster).await;
    let client = gateway.client();
    let from = revision(&client).await;
    let watches = async || {
        let mut sum = 0;
        for server in 1..=3 {
            sum += gauge(&cluster.client_for(server), "kontiki_watches ").await;
        }
        sum
    };
    let before = watches().await;
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        watchers.push(watch(&client, &format!("resourceVersion={from}")).await);
    }
    assert_eq!(gauge(&client, "kontiki_watches ").await, WATCHERS as u64);
    assert_eq!(watches().await, before + 1);

    create(&client, "before").await;
    let leader = cluster.leader().await;
    cluster.kill_server(leader).await;
    create(&client, "after").await;
    for watcher in &mut watchers {
        assert_eq!(next(watcher).await, added("before"));
        assert_eq!(next(watcher).await, added("after"));
    }
    let mut fresh = watch(&client, "resourceVersion=0").await;
    assert_eq!(next(&mut fresh).await.0, "ADDED");
}

/// Connects to a replica's gateway service with the given client certificate.
async fn connect(
    access: &ClientConfig,
    identity: Option<&CertKeyPair>,
) -> GatewayServiceClient<Channel> {
    let mut tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&access.ca_pem))
        .domain_name("kubernetes");
    if let Some(pair) = identity {
        tls = tls.identity(Identity::from_pem(&pair.cert_pem, &pair.key_pem));
    }
    let endpoint = Channel::from_shared(access.server.clone()).unwrap();
    let channel = endpoint.tls_config(tls).unwrap().connect().await;
    GatewayServiceClient::new(channel.unwrap())
}

/// Forwards a request on behalf of the holder of `certificate`. Returns the gRPC code if the
/// replica rejects it.
async fn forward(
    client: &mut GatewayServiceClient<Channel>,
    certificate: Vec<u8>,
) -> Result<(), Code> {
    let forwarded = proto::ForwardedClient {
        certificate: certificate.into(),
        ..proto::ForwardedClient::default()
    };
    let request = "GET /api/v1/secrets HTTP/1.1\r\nhost: x\r\n\r\n";
    let messages = [Content::Client(forwarded), Content::Data(request.as_bytes().into())];
    let messages = messages.map(|content| proto::ForwardRequest { content: Some(content) });
    // Like a real gateway, keep the request stream open until the response arrives.
    let messages = futures::stream::iter(messages).chain(futures::stream::pending());
    let result = client.forward(messages).await;
    let mut response = result.map_err(|status| status.code())?.into_inner();
    let first = response.message().await.unwrap().unwrap().data;
    assert!(first.starts_with(b"HTTP/1.1 200"), "{first:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_gateway_identity_is_rejected() {
    let cluster = LocalCluster::up(1, 1);
    let gateway = Gateway::join(&cluster).await;
    let access = kontiki_client::kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let admin = access.identity.clone().unwrap();
    let admin_der = kontiki_pki::first_der(&admin.cert_pem).unwrap();
    let node = CertKeyPair::load(&cluster.layout.data("node-1").join("pki"), "node");
    let node = node.unwrap().unwrap();

    // Administrators, nodes and anonymous clients cannot act as a gateway.
    for (identity, code) in [
        (Some(&admin), Code::PermissionDenied),
        (Some(&node), Code::PermissionDenied),
        (None, Code::Unauthenticated),
    ] {
        let mut client = connect(&access, identity).await;
        let rejected = forward(&mut client, admin_der.clone()).await;
        assert_eq!(rejected, Err(code));
        let feed = client.feed(proto::FeedRequest::default()).await;
        assert_eq!(feed.unwrap_err().code(), code);
        let renewed = client.renew_certificate(proto::RenewCertificateRequest::default());
        assert_eq!(renewed.await.unwrap_err().code(), code);
    }
    // A gateway may forward a valid client certificate, but not one from another CA.
    let own = gateway.identity();
    let mut client = connect(&access, Some(&own)).await;
    assert_eq!(forward(&mut client, admin_der).await, Ok(()));
    let forged = kontiki_pki::Authority::generate("kontiki-ca").unwrap();
    let forged = forged.issue(&kontiki_pki::Subject::admin()).unwrap();
    let forged = kontiki_pki::first_der(&forged.cert_pem).unwrap();
    let rejected = forward(&mut client, forged).await;
    assert_eq!(rejected, Err(Code::Unauthenticated));
    // The gateway's own certificate grants no API permissions.
    let as_user = ClientConfig { identity: Some(own), ..gateway.access() };
    for server in [as_user.server.clone(), access.server.clone()] {
        let client = Client::new(ClientConfig { server, ..as_user.clone() });
        assert_eq!(client.unwrap().get("/api/v1/secrets").await.unwrap().code, 403);
    }
    // A renewed certificate keeps its name and hosts.
    let (_, csr_pem) = kontiki_pki::certificate_request().unwrap();
    let renewed = client
        .renew_certificate(proto::RenewCertificateRequest { csr_pem, ..Default::default() })
        .await
        .unwrap()
        .into_inner();
    let subject = |pem: &str| {
        let der = kontiki_pki::first_der(pem).unwrap();
        kontiki_pki::Subject::from_client_cert(&der).unwrap()
    };
    let old = subject(&gateway.identity().cert_pem);
    let new = subject(&renewed.certificate_pem);
    assert_eq!((old.name, old.hosts), (new.name, new.hosts));
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_without_replicas_stays_live_and_returns_retry_after() {
    let cluster = LocalCluster::up(1, 0);
    let gateway = Gateway::join(&cluster).await;
    let client = gateway.client();
    let mut watcher = watch(&client, "resourceVersion=0").await;
    assert_eq!(next(&mut watcher).await.0, "ADDED");
    cluster.kill_server(1).await;
    let rejected = eventually("the gateway returns 503", || async {
        let response = client.get(CONFIG_MAPS).await.ok()?;
        (response.code == 503).then_some(response)
    })
    .await;
    let status: Value = serde_json::from_slice(&rejected.body).unwrap();
    assert_eq!(status["details"]["retryAfterSeconds"], 1);
    assert_eq!(client.get("/livez").await.unwrap().code, 200);
    eventually("the gateway is not ready", || async {
        let response = client.get("/readyz").await.ok()?;
        (response.code == 500).then_some(())
    })
    .await;
    cluster.restart_stopped();
    // If the restart takes three seconds, the gateway ends all watches until it has reconnected.
    // New watches use the ring of the first one, whose feed must resume.
    eventually("a watch reports a new write", || async {
        let from = revision(&client).await;
        let mut watcher = watch(&client, &format!("resourceVersion={from}")).await;
        let name = format!("after-{from}");
        create(&client, &name).await;
        while next_if_open(&mut watcher).await? != added(&name) {}
        Some(())
    })
    .await;
}
