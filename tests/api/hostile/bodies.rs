//! Request bodies that are malformed, too large, or expand when decoded.

use std::io::Write as _;

use anyhow::{Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::Case;
use crate::server::TestServer;

pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const JSON: (&str, &str) = ("content-type", "application/json");
const YAML: (&str, &str) = ("content-type", "application/yaml");
/// Largest request body.
const MAX_REQUEST_BYTES: usize = 3 << 20;
/// Upstream's limit on the total size of the warnings in one response.
const MAX_WARNING_BYTES: usize = 8 << 10;

pub const CASES: &[Case] = &[
    case!(1, "a YAML alias bomb", alias_bomb),
    case!(2, "JSON nested 100,000 deep", deep_json),
    case!(3, "bodies over the limit or their content-length", large_bodies),
    case!(4, "a gzip bomb", gzip_bomb),
    case!(8, "duplicate and unknown fields", strict_fields),
    case!(8, "huge numbers of strict decoding errors", many_strict_errors),
    case!(9, "invalid UTF-8 and control characters", invalid_text),
    case!(10, "names that are paths, commands or too long", invalid_names),
    case!(11, "annotations beyond 256 KiB", annotations),
    case!(12, "malformed and huge quantities", quantities),
];

pub fn config_map(metadata: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
}

async fn alias_bomb(server: &TestServer) -> Result<()> {
    let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for level in 1..10 {
        let aliases = vec![format!("*a{}", level - 1); 10].join(",");
        bomb += &format!("a{level}: &a{level} [{aliases}]\n");
    }
    let wide = format!("a: &a \"{}\"\nb: [{}]\n", "x".repeat(1 << 20), ["*a"; 90].join(","));
    for body in [bomb, wide] {
        let reply = server.admin().send("POST", CONFIG_MAPS, &[YAML], body.clone()).await?;
        reply.expect_error(400, "BadRequest", "")?;
        let apply = ("content-type", "application/apply-patch+yaml");
        let path = format!("{CONFIG_MAPS}/a?fieldManager=m");
        let reply = server.admin().send("PATCH", &path, &[apply], body).await?;
        reply.expect_error(400, "BadRequest", "")?;
    }
    Ok(())
}

async fn deep_json(server: &TestServer) -> Result<()> {
    let lists = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let maps = "{\"a\":".repeat(100_000);
    for body in [lists, maps] {
        for content_type in [JSON, YAML] {
            let headers = [content_type];
            let sent = server.admin().send("POST", CONFIG_MAPS, &headers, body.clone());
            sent.await?.expect_error(400, "BadRequest", "")?;
        }
        for kind in ["json", "merge", "strategic-merge"] {
            let content_type = format!("application/{kind}-patch+json");
            let headers = [("content-type", content_type.as_str())];
            let path = format!("{CONFIG_MAPS}/kube-root-ca.crt");
            let sent = server.admin().send("PATCH", &path, &headers, body.clone());
            sent.await?.expect_error(400, "BadRequest", "")?;
        }
    }
    Ok(())
}

async fn large_bodies(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    let large = "x".repeat(MAX_REQUEST_BYTES + 1);
    let reply = admin.send("POST", CONFIG_MAPS, &[JSON], large.clone()).await?;
    reply.expect_error(413, "RequestEntityTooLarge", "")?;

    // Chunked encoding hides the size. The server must stop reading long before the last chunk.
    let head = format!(
        "POST {CONFIG_MAPS} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n\
         transfer-encoding: chunked\r\n\r\n"
    );
    let chunk = format!("{:x}\r\n{}\r\n", 1 << 20, "x".repeat(1 << 20));
    let output = admin.raw(&[head.as_bytes(), chunk.repeat(64).as_bytes()]).await?;
    ensure!(output.starts_with("HTTP/1.1 413"), "chunked: {output}");

    // A content-length of 1 TiB is rejected before the body is sent.
    let head = |length: u64| {
        format!("POST {CONFIG_MAPS} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n")
    };
    let announced = head(1 << 40);
    let output = admin.raw(&[announced.as_bytes(), b"{}"]).await?;
    ensure!(output.starts_with("HTTP/1.1 413"), "announced: {output}");

    // Bytes beyond the content-length are parsed as a second, malformed request.
    let short = head(2);
    let output = admin.raw(&[short.as_bytes(), large.as_bytes()]).await?;
    ensure!(output.starts_with("HTTP/1.1 4"), "longer than announced: {output}");
    ensure!(!output.contains("HTTP/1.1 2"), "longer than announced: {output}");
    Ok(())
}

async fn gzip_bomb(server: &TestServer) -> Result<()> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    let spaces = vec![b' '; 1 << 20];
    for _ in 0..1024 {
        encoder.write_all(&spaces)?;
    }
    let bomb = encoder.finish()?;
    for encoding in ["gzip", "x-gzip", "deflate", "br"] {
        let headers = [JSON, ("content-encoding", encoding)];
        let reply = server.admin().send("POST", CONFIG_MAPS, &headers, bomb.clone()).await?;
        reply.expect_error(415, "UnsupportedMediaType", "")?;
    }
    Ok(())
}

async fn strict_fields(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    let body = r#"{"metadata":{"name":"a","name":"twice"},"dta":{}}"#;
    let path = |validation: &str| format!("{CONFIG_MAPS}?dryRun=All&fieldValidation={validation}");
    let strict = admin.send("POST", &path("Strict"), &[JSON], body).await?;
    strict.expect_error(400, "BadRequest", "unknown field \"dta\"")?;
    strict.expect_error(400, "BadRequest", "duplicate field \"metadata.name\"")?;
    let warned = admin.send("POST", &path("Warn"), &[JSON], body).await?;
    warned.expect_code(&[201])?;
    ensure!(warned.headers.get_all("warning").iter().count() == 2, "{:?}", warned.headers);
    let ignored = admin.send("POST", &path("Ignore"), &[JSON], body).await?;
    ensure!(ignored.json()?["metadata"]["name"] == "twice", "the last duplicate must win");
    ensure!(!ignored.headers.contains_key("warning"), "{:?}", ignored.headers);
    Ok(())
}

/// A 3 MiB body can cause half a million strict decoding errors, each with a field path of over a
/// megabyte.
async fn many_strict_errors(server: &TestServer) -> Result<()> {
    let parent = "p".repeat(1 << 20);
    let duplicates = format!("{{\"{parent}\":{{{}\"a\":1}}}}", "\"a\":1,".repeat(300_000));
    let fields: Vec<String> = (0..150_000).map(|idx| format!("\"f{idx}\":1")).collect();
    let unknown = format!("{{\"metadata\":{{\"name\":\"a\"}},{}}}", fields.join(","));
    for body in [duplicates, unknown] {
        for validation in ["Warn", "Strict"] {
            let path = format!("{CONFIG_MAPS}?dryRun=All&fieldValidation={validation}");
            let reply = server.admin().send("POST", &path, &[JSON], body.clone()).await?;
            reply.expect_code(&[201, 400, 422])?;
            let warnings = reply.headers.get_all("warning").iter();
            let size: usize = warnings.map(http::HeaderValue::len).sum();
            ensure!(size <= MAX_WARNING_BYTES, "{size} bytes of warnings");
            ensure!(
                reply.body.len() < MAX_REQUEST_BYTES,
                "the response has {} bytes",
                reply.body.len()
            );
        }
    }
    Ok(())
}

async fn invalid_text(server: &TestServer) -> Result<()> {
    let mut body = b"{\"metadata\":{\"name\":\"a\xff\"}}".to_vec();
    let reply = server.admin().send("POST", CONFIG_MAPS, &[JSON], body.clone()).await?;
    reply.expect_code(&[400, 422])?;
    body.retain(|byte| *byte != b'}');
    let reply = server.admin().send("POST", CONFIG_MAPS, &[YAML], body).await?;
    reply.expect_code(&[400, 422])?;
    for name in ["a\0b", "a\u{202e}b", "a\u{200b}b", "ａ", "a\r\nb"] {
        let object = config_map(json!({ "name": name }));
        let reply = server.admin().post(CONFIG_MAPS, &object).await?;
        reply.expect_error(422, "Invalid", "metadata.name")?;
    }
    for path in ["%ff", "a%00b", "a%0d%0ab", "%e2%80%ae", "%2e%2e%2f%2e%2e", "%zz"] {
        let reply = server.admin().get(&format!("{CONFIG_MAPS}/{path}")).await?;
        reply.expect_code(&[400, 404])?;
    }
    Ok(())
}

async fn invalid_names(server: &TestServer) -> Result<()> {
    let long = "a".repeat(254);
    for name in ["../..", "a;rm -rf", "", ".", "..", "a/b", "a%b", "A", &long] {
        let object = config_map(json!({ "name": name }));
        let reply = server.admin().post(CONFIG_MAPS, &object).await?;
        let fragment = if name.is_empty() { "name" } else { "metadata.name" };
        reply.expect_error(422, "Invalid", fragment)?;
    }
    let object = config_map(json!({"generateName": "x".repeat(1 << 20)}));
    let reply = server.admin().post(CONFIG_MAPS, &object).await?;
    reply.expect_code(&[201, 422])?;
    if reply.code == 201 {
        let name = reply.json()?["metadata"]["name"].as_str().unwrap().to_owned();
        ensure!(name.len() <= 253, "{name}");
        let path = format!("{CONFIG_MAPS}/{name}");
        server.admin().delete(&path).await?.expect_code(&[200])?;
    }
    Ok(())
}

async fn annotations(server: &TestServer) -> Result<()> {
    let metadata = json!({"name": "a", "annotations": {"a": "x".repeat(257 << 10)}});
    let reply = server.admin().post(CONFIG_MAPS, &config_map(metadata)).await?;
    reply.expect_error(422, "Invalid", "metadata.annotations: Too long")?;
    let metadata = json!({"name": "a", "labels": {"a": "x".repeat(64)}});
    let reply = server.admin().post(CONFIG_MAPS, &config_map(metadata)).await?;
    reply.expect_error(422, "Invalid", "metadata.labels")
}

async fn quantities(server: &TestServer) -> Result<()> {
    let pod = |quantity: &str| {
        json!({"metadata": {"name": "q"}, "spec": {"containers": [{
            "name": "c", "image": "i", "resources": {"requests": {"memory": quantity}}}]}})
    };
    let path = format!("{PODS}?dryRun=All");
    let digits = "9".repeat(1_000_000);
    for (quantity, code, reason) in [
        ("-1", 422, "Invalid"),
        (digits.as_str(), 400, "BadRequest"),
        ("1e", 400, "BadRequest"),
        ("1ki", 400, "BadRequest"),
        ("0x10", 400, "BadRequest"),
        ("١", 400, "BadRequest"),
    ] {
        let reply = server.admin().post(&path, &pod(quantity)).await?;
        reply.expect_error(code, reason, "")?;
    }
    // Upstream clamps this quantity to the largest 64-bit integer.
    let reply = server.admin().post(&path, &pod("1e999")).await?.json()?;
    let memory = &reply["spec"]["containers"][0]["resources"]["requests"]["memory"];
    ensure!(memory == "9223372036854775807", "{memory}");
    Ok(())
}
