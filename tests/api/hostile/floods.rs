//! One client floods the server, and other clients are still served.

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use futures::future::try_join_all;
use http_body_util::BodyExt as _;
use serde_json::json;

use super::bodies::{CONFIG_MAPS, config_map};
use super::lists::overflow_ring;
use super::{Case, MIB};
use crate::client::{RawClient, Reply};
use crate::server::{TIMEOUT, TestServer};

pub const CASES: &[Case] = &[
    case!(16, "10,000 watches of one client", watches).with_memory(768 * MIB),
    case!(17, "a watch that is never read", stalled_watch).with_memory(160 * MIB),
    case!(18, "500 full lists at once", lists).with_memory(256 * MIB),
];

/// The server's `max-watches`.
pub const WATCHES: usize = 10_000;
/// Streams per connection, below the server's limit.
const STREAMS: usize = 250;
const LISTS: usize = 500;
/// Objects that each list returns.
const OBJECTS: usize = 1000;

async fn watches(server: &TestServer) -> Result<()> {
    let flooder = server.editor("flooder").await?;
    let path = format!("{CONFIG_MAPS}?watch=true&resourceVersion=0");
    let mut open = Vec::new();
    let mut rejected = None;
    'flood: for _ in 0..WATCHES / STREAMS {
        let mut connection = flooder.http2().await?;
        for _ in 0..STREAMS {
            let request = flooder.request("GET", &path, &[], "".into())?;
            connection.ready().await?;
            let response = connection.send_request(request).await?;
            if response.status().as_u16() != 200 {
                rejected = Some(Reply::read(response).await?);
                break 'flood;
            }
            open.push((connection.clone(), response));
        }
    }
    let rejected = rejected.with_context(|| format!("{} watches are open", open.len()))?;
    rejected.expect_error(429, "TooManyRequests", "watches")?;
    ensure!(rejected.headers.contains_key("retry-after"), "{:?}", rejected.headers);
    ensure!(open.len() >= 5000, "only {} watches", open.len());
    // Another user can still open a watch and receive events.
    let other = server.editor("other").await?;
    let response = other.open(other.request("GET", &path, &[], "".into())?).await?;
    ensure!(response.status() == 200, "{}", response.status());
    let mut frames = response.into_body().into_data_stream();
    let object = config_map(json!({"name": "seen-by-others"}));
    server.admin().post(CONFIG_MAPS, &object).await?.expect_code(&[201])?;
    let receive_event = async {
        while let Some(frame) = frames.next().await {
            if String::from_utf8_lossy(&frame?).contains("seen-by-others") {
                return Ok(());
            }
        }
        anyhow::bail!("the watch of another user ended")
    };
    tokio::time::timeout(TIMEOUT, receive_event).await??;
    let path = format!("{CONFIG_MAPS}/seen-by-others");
    server.admin().delete(&path).await?.expect_code(&[200])
}

async fn stalled_watch(server: &TestServer) -> Result<()> {
    let reader = server.editor("stalled").await?;
    let path = format!("{CONFIG_MAPS}?watch=true");
    let response = reader.open(reader.request("GET", &path, &[], "".into())?).await?;
    // Write several times what the event ring and the socket buffers hold.
    for idx in 0..6 {
        overflow_ring(server, &format!("unread-{idx}")).await?;
    }
    // The watch must end with 410 or be cut off. The server must not queue events for it.
    let mut body = response.into_body().into_data_stream();
    let mut last = Vec::new();
    let reading = async {
        while let Some(Ok(frame)) = body.next().await {
            last.extend_from_slice(&frame);
            let keep = last.len().saturating_sub(4096);
            last.drain(..keep);
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.context("the stalled watch did not end")?;
    let end = String::from_utf8_lossy(&last);
    let is_expired = end.contains(r#""type":"ERROR""#) && end.contains(r#""code":410"#);
    ensure!(
        is_expired || !end.ends_with("}\n"),
        "the watch ended cleanly although it missed events: {end}"
    );
    Ok(())
}

async fn lists(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    let mut connection = admin.http2().await?;
    for idx in 0..OBJECTS {
        let object = config_map(json!({ "name": format!("full-{idx}") })).to_string();
        let headers = [("content-type", "application/json")];
        connection.ready().await?;
        let request = admin.request("POST", CONFIG_MAPS, &headers, object.into())?;
        let created = Reply::read(connection.send_request(request).await?).await?;
        created.expect_code(&[201])?;
    }
    let flooder = server.editor("lister").await?;
    let node = server.node("list-witness");
    let flood = try_join_all((0..LISTS / STREAMS).map(|_| list_burst(&flooder)));
    let heartbeats = async {
        for idx in 0..10 {
            let path = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
            let lease =
                json!({"metadata": {"name": "list-witness"}, "spec": {"holderIdentity": "x"}});
            let renewed = if idx == 0 {
                node.post(path, &lease).await?
            } else {
                let path = format!("{path}/list-witness");
                let patch = json!({"spec": {"leaseDurationSeconds": 40 + idx}});
                node.patch("merge", &path, &patch).await?
            };
            renewed.expect_code(&[200, 201]).context("a heartbeat")?;
        }
        anyhow::Ok(())
    };
    let (replies, _) = tokio::try_join!(flood, heartbeats)?;
    let replies: Vec<Reply> = replies.into_iter().flatten().collect();
    // The number of rejections depends on timing, so only the memory bound is checked.
    for reply in &replies {
        reply.expect_code(&[200, 429])?;
        ensure!(
            reply.code == 200 || reply.headers.contains_key("retry-after"),
            "{:?}",
            reply.headers
        );
    }
    ensure!(replies.iter().any(|reply| reply.code == 200), "no list was served");
    let path = format!("{CONFIG_MAPS}?fieldSelector=metadata.name!=kube-root-ca.crt");
    admin.delete(&path).await?.expect_code(&[200])
}

async fn list_burst(client: &RawClient) -> Result<Vec<Reply>> {
    let connection = client.http2().await?;
    let list = || async {
        let mut connection = connection.clone();
        let request = client.request("GET", CONFIG_MAPS, &[], "".into())?;
        connection.ready().await?;
        Reply::read(connection.send_request(request).await?).await
    };
    try_join_all((0..STREAMS).map(|_| list())).await
}
