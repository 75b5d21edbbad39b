//! Lists and watches with forged continue tokens, and with compacted or future resource versions.

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use super::Case;
use super::bodies::{CONFIG_MAPS, config_map};
use crate::server::{TIMEOUT, TestServer};

pub const CASES: &[Case] = &[
    case!(13, "continue tokens that are forged, foreign or old", tokens),
    case!(14, "a watch from a compacted revision", compacted),
    case!(15, "resource versions in the future", future_revisions),
];

/// The server's `watch-history-size`.
pub const HISTORY_MIB: u64 = 8;
/// Objects of this size fill their resource's event ring in a few writes.
const LARGE_BYTES: usize = 1 << 20;
/// Enough large writes to overflow the history.
const LARGE_WRITES: u64 = HISTORY_MIB + 4;
/// More lists at distinct revisions than the server keeps snapshots for.
const LISTS: usize = 80;

/// Writes until all earlier events have been evicted from the ring.
pub async fn overflow_ring(server: &TestServer, name: &str) -> Result<()> {
    let admin = server.admin();
    let mut object = config_map(json!({ "name": name }));
    object["data"] = json!({"k": "x".repeat(LARGE_BYTES)});
    admin.post(CONFIG_MAPS, &object).await?.expect_code(&[201])?;
    let path = format!("{CONFIG_MAPS}/{name}");
    for idx in 0..LARGE_WRITES {
        let patch = json!({"metadata": {"annotations": {"n": idx.to_string()}}});
        admin.patch("merge", &path, &patch).await?.expect_code(&[200])?;
    }
    admin.delete(&path).await?.expect_code(&[200])
}

async fn tokens(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    for idx in 0..3 {
        let object = config_map(json!({ "name": format!("page-{idx}") }));
        admin.post(CONFIG_MAPS, &object).await?.expect_code(&[201])?;
    }
    let page = admin.get(&format!("{CONFIG_MAPS}?limit=1")).await?.json()?;
    let token = page["metadata"]["continue"].as_str().context("missing continue token")?.to_owned();
    let long = "A".repeat(16 << 10);
    let (first, rest) = token.split_at(1);
    let changed = format!("{}{rest}", if first == "A" { "B" } else { "A" });
    for forged in ["forged", "AAAA", "", "%00", &long, &changed, &token[1..]] {
        let reply = admin.get(&format!("{CONFIG_MAPS}?limit=1&continue={forged}")).await?;
        if forged.is_empty() {
            reply.expect_code(&[200])?;
        } else {
            reply.expect_error(400, "BadRequest", "continue")?;
        }
    }
    // A token of another list.
    let reply = admin.get(&format!("/api/v1/secrets?limit=1&continue={token}")).await?;
    reply.expect_error(400, "BadRequest", "continue")?;

    overflow_ring(server, "between-pages").await?;
    for idx in 0..LISTS {
        let patch = json!({"metadata": {"annotations": {"n": idx.to_string()}}});
        let path = format!("{CONFIG_MAPS}/page-0");
        admin.patch("merge", &path, &patch).await?.expect_code(&[200])?;
        // List in the same namespace, because a list in another namespace would not evict the first
        // list's snapshot.
        admin.get(&format!("{CONFIG_MAPS}?limit=1")).await?.expect_code(&[200])?;
    }
    let path = format!("{CONFIG_MAPS}?limit=1&continue={token}");
    let old = admin.get(&path).await?;
    old.expect_error(410, "Expired", "too old")?;
    // The error carries a token for continuing with an inconsistent list.
    let status: Value = serde_json::from_slice(&old.body)?;
    let next_token =
        status["metadata"]["continue"].as_str().context("missing continue token in the error")?;
    admin.get(&format!("{CONFIG_MAPS}?limit=1&continue={next_token}")).await?.json()?;
    for idx in 0..3 {
        let path = format!("{CONFIG_MAPS}/page-{idx}");
        admin.delete(&path).await?.expect_code(&[200])?;
    }
    Ok(())
}

async fn compacted(server: &TestServer) -> Result<()> {
    overflow_ring(server, "past").await?;
    let admin = server.admin();
    let path = format!("{CONFIG_MAPS}?watch=true&resourceVersion=1");
    let request = admin.request("GET", &path, &[], "".into())?;
    let response = admin.open(request).await?;
    let event = match response.status().as_u16() {
        410 => return Ok(()),
        200 => {
            let mut frames = response.into_body().into_data_stream();
            let next = tokio::time::timeout(TIMEOUT, frames.next()).await?;
            next.context("the watch ended without an event")??
        }
        code => anyhow::bail!("unexpected status {code}"),
    };
    let event: Value = serde_json::from_slice(&event)?;
    ensure!(event["type"] == "ERROR" && event["object"]["code"] == 410, "{event}");
    ensure!(event["object"]["reason"] == "Expired", "{event}");
    Ok(())
}

async fn future_revisions(server: &TestServer) -> Result<()> {
    for path in [
        "/api/v1/pods?resourceVersion=999999999",
        "/api/v1/pods?resourceVersion=999999999&resourceVersionMatch=Exact",
        "/api/v1/pods?watch=true&resourceVersion=999999999",
        "/api/v1/namespaces/default/configmaps/kube-root-ca.crt?resourceVersion=999999999",
    ] {
        let reply = server.admin().get(path).await?;
        reply.expect_error(504, "Timeout", "Too large resource version")?;
    }
    for revision in ["x", "-1", "99999999999999999999999", "1.5", "%00"] {
        let path = format!("/api/v1/pods?resourceVersion={revision}");
        server.admin().get(&path).await?.expect_code(&[400])?;
    }
    Ok(())
}
