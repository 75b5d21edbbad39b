//! gRPC messages that are too large, too deeply nested or truncated.

use anyhow::{Result, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use http::HeaderMap;
use http_body_util::BodyExt as _;
use kontiki_proto::api::{CreateRequest, ObjectRef};
use prost::Message as _;

use super::Case;
use crate::client::{Http2, RawClient};
use crate::server::TestServer;

pub const CASES: &[Case] =
    &[case!(21, "oversized, deeply nested and truncated gRPC messages", messages)];

const CREATE: &str = "/kontiki.api.v1.ObjectService/Create";
const RESOURCE_EXHAUSTED: &str = "8";
pub const INVALID_ARGUMENT: &str = "3";

/// Prefixes `message` with a gRPC frame header that declares `length`.
pub fn framed(message: &[u8], length: usize) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(u32::try_from(length).unwrap());
    framed.extend_from_slice(message);
    framed.freeze()
}

/// Makes a unary call, and returns the gRPC status code (from the headers or the trailers) and the
/// body.
pub async fn call(client: &RawClient, path: &str, body: Bytes) -> Result<(String, Bytes)> {
    call_on(client.http2().await?, client.clone(), path, body).await
}

/// Like `call`, on an existing connection.
pub async fn call_on(
    mut connection: Http2,
    client: RawClient,
    path: &str,
    body: Bytes,
) -> Result<(String, Bytes)> {
    let headers = [("content-type", "application/grpc"), ("te", "trailers")];
    let request = client.request("POST", path, &headers, body)?;
    connection.ready().await?;
    let (parts, body) = connection.send_request(request).await?.into_parts();
    let body = body.collect().await.ok();
    let trailers = body.as_ref().and_then(|body| body.trailers().cloned());
    let status = |headers: &HeaderMap| Some(headers.get("grpc-status")?.to_str().ok()?.to_owned());
    let code = status(&parts.headers).or_else(|| status(trailers.as_ref()?));
    let body = body.map(http_body_util::Collected::to_bytes);
    Ok((code.unwrap_or_else(|| "none".into()), body.unwrap_or_default()))
}

fn create_request(json: Vec<u8>) -> Vec<u8> {
    let reference = ObjectRef {
        version: "v1".into(),
        resource: "configmaps".into(),
        namespace: "default".into(),
        ..ObjectRef::default()
    };
    let request = CreateRequest { r#ref: Some(reference), json: json.into(), options: None };
    request.encode_to_vec()
}

/// Nested protobuf groups, which make a decoder recurse when it skips unknown fields.
fn nested(depth: usize) -> Vec<u8> {
    let start = (100_u8 << 3) & 0x7f | 3;
    let end = (100_u8 << 3) & 0x7f | 4;
    let group = |tag: u8| [tag | 0x80, 6];
    let mut message = group(start).repeat(depth);
    message.extend(group(end).repeat(depth));
    message
}

async fn code_of(server: &TestServer, path: &str, body: Bytes) -> Result<String> {
    Ok(call(server.admin(), path, body).await?.0)
}

async fn messages(server: &TestServer) -> Result<()> {
    let large = create_request(vec![b' '; 5 << 20]);
    let code = code_of(server, CREATE, framed(&large, large.len())).await?;
    ensure!(code == RESOURCE_EXHAUSTED, "too large: {code}");
    // A short message whose frame header declares 1 GiB.
    let code = code_of(server, CREATE, framed(b"x", 1 << 30)).await?;
    ensure!(code == RESOURCE_EXHAUSTED, "declared too large: {code}");
    let deep = nested(200);
    let code = code_of(server, CREATE, framed(&deep, deep.len())).await?;
    ensure!(code == INVALID_ARGUMENT, "too deep: {code}");
    let garbage = [0xff; 64];
    let code = code_of(server, CREATE, framed(&garbage, garbage.len())).await?;
    ensure!(code == INVALID_ARGUMENT, "garbage: {code}");
    let json = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let deep = create_request(json.into_bytes());
    let code = code_of(server, CREATE, framed(&deep, deep.len())).await?;
    ensure!(code == INVALID_ARGUMENT, "deep JSON: {code}");
    let truncated = create_request(b"{}".to_vec());
    let code = code_of(server, CREATE, framed(&truncated, truncated.len() + 10)).await?;
    ensure!(code != "0", "a truncated message was accepted");
    let code = code_of(server, CREATE, Bytes::from_static(&[1, 0])).await?;
    ensure!(code != "0", "a truncated frame header was accepted");
    let code = code_of(server, "/kontiki.api.v1.ObjectService/Nothing", framed(b"", 0)).await?;
    ensure!(code == "12", "an unknown method: {code}");
    Ok(())
}
