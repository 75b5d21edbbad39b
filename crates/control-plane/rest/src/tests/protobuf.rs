//! Protobuf over HTTP: request bodies, responses, short and long lists, watch frames and errors.

use kontiki_apimachinery::protobuf;

use super::*;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

impl TestResponse {
    fn protobuf(&self) -> Value {
        assert_eq!(self.header("content-type"), PROTOBUF);
        protobuf::decode(&self.body, ("", "")).unwrap()
    }
}

fn config_map(name: &str, text: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"text": text},
    })
}

impl Client {
    async fn post(&self, path: &str, object: &Value) -> TestResponse {
        let request = as_admin("POST", path)
            .header("content-type", PROTOBUF)
            .header("accept", format!("{PROTOBUF},{JSON}"));
        let body = protobuf::encode(object).unwrap();
        self.send(request.body(body.into()).unwrap()).await
    }
}

#[tokio::test]
async fn object_lifecycle_in_protobuf() {
    let client = Client::new().await;
    let created = client.post(CONFIG_MAPS, &config_map("a", "b")).await;
    assert_eq!(created.code, 201, "{created:?}");
    let mut object = created.protobuf();
    assert_eq!(object["data"], json!({"text": "b"}));

    let path = format!("{CONFIG_MAPS}/a");
    let stored = client.get_json(&path).await;
    assert_eq!(client.get(&path, PROTOBUF).await.protobuf(), stored);
    object["data"]["text"] = "c".into();
    let body = protobuf::encode(&object).unwrap();
    let updated = client.write("PUT", &path, PROTOBUF, body).await;
    assert_eq!(updated.json()["data"]["text"], "c", "{updated:?}");

    let options = json!({
        "kind": "DeleteOptions", "apiVersion": "v1",
        "preconditions": {"uid": "another"}, "gracePeriodSeconds": 0,
    });
    let body = protobuf::encode(&options).unwrap();
    let conflict = client.write("DELETE", &path, PROTOBUF, body).await;
    assert_eq!(conflict.code, 409, "{}", conflict.message());
    let options = json!({"kind": "DeleteOptions", "apiVersion": "apps/v1", "dryRun": ["All"]});
    let body = protobuf::encode(&options).unwrap();
    let dry_run = client.write("DELETE", &path, PROTOBUF, body.clone()).await;
    assert_eq!(dry_run.code, 200, "{dry_run:?}");
    let mut request = as_admin("DELETE", &path).header("accept", PROTOBUF);
    request = request.header("content-type", PROTOBUF);
    let gone = client.call(request).await;
    assert_eq!(gone.code, 200);
    assert_eq!(gone.protobuf()["status"], "Success");
    let failed = client.get(&path, PROTOBUF).await;
    let status = failed.protobuf();
    assert_eq!(failed.code, 404);
    assert_eq!(status["message"], "configmaps \"a\" not found");
    assert_eq!(status["details"]["name"], "a");
}

#[tokio::test]
async fn subresources_accept_protobuf() {
    let client = Client::new().await;
    client.create_pod("a").await;
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a", "namespace": "default"},
        "deleteOptions": {"gracePeriodSeconds": 0},
    });
    let evicted = client.post(&format!("{PODS}/a/eviction"), &eviction).await;
    assert_eq!(evicted.code, 201, "{evicted:?}");
    assert_eq!(evicted.protobuf()["status"], "Success");
}

#[tokio::test]
async fn lists_and_metadata_in_protobuf() {
    let client = Client::new().await;
    for name in ["a", "b"] {
        client.post(CONFIG_MAPS, &config_map(name, "x")).await;
    }
    let list = client.get_json(CONFIG_MAPS).await;
    assert_eq!(client.get(CONFIG_MAPS, PROTOBUF).await.protobuf(), list);
    let path = format!("{CONFIG_MAPS}?limit=1");
    let page = client.get(&path, PROTOBUF).await.protobuf();
    assert_eq!(page["metadata"]["remainingItemCount"], 1);
    assert!(page["metadata"]["continue"].is_string());
    let accept = format!("{PROTOBUF};g=meta.k8s.io;v=v1;as=PartialObjectMetadata");
    let partial = client.get(CONFIG_MAPS, &format!("{accept}List")).await;
    let partial = partial.protobuf();
    let items = &list["items"];
    assert_eq!(partial["kind"], "PartialObjectMetadataList");
    assert_eq!(partial["items"][1]["metadata"], items[1]["metadata"]);
    let partial = client.get(&format!("{CONFIG_MAPS}/a"), &accept).await;
    assert_eq!(partial.protobuf()["metadata"], items[0]["metadata"]);
    // Tables do not exist in protobuf, so the next clause is used.
    let table = "as=Table;v=v1;g=meta.k8s.io";
    let accept = format!("{PROTOBUF};{table},application/json;{table}");
    let fallback = client.get(CONFIG_MAPS, &accept).await;
    assert_eq!(fallback.json()["kind"], "Table");
    let rejected = client.get(CONFIG_MAPS, &format!("{PROTOBUF};{table}")).await;
    assert_eq!(
        rejected.message(),
        "only the following media types are accepted: application/json, application/yaml, \
         application/vnd.kubernetes.protobuf"
    );
}

#[tokio::test]
async fn long_lists_are_measured_streamed_and_compressed() {
    let client = Client::new().await;
    for index in 0..30 {
        let object = config_map(&format!("c{index:02}"), &"x".repeat(100_000 + index));
        assert_eq!(client.post(CONFIG_MAPS, &object).await.code, 201);
    }
    let list = client.get_json(CONFIG_MAPS).await;
    let plain = client.get(CONFIG_MAPS, PROTOBUF).await;
    assert!(plain.body.len() > 3_000_000);
    assert_eq!(plain.protobuf(), list);
    let request =
        as_admin("GET", CONFIG_MAPS).header("accept", PROTOBUF).header("accept-encoding", "gzip");
    assert_eq!(client.call(request).await.gunzip(), plain.body);

    // The remembered lengths are those of whole objects, and of one revision.
    let accept = format!("{PROTOBUF};g=meta.k8s.io;v=v1;as=PartialObjectMetadataList");
    let partial = client.get(CONFIG_MAPS, &accept).await.protobuf();
    assert_eq!(partial["items"][29]["metadata"], list["items"][29]["metadata"]);
    let path = format!("{CONFIG_MAPS}/c29");
    let patch = r#"{"data":{"text":"y"}}"#;
    assert_eq!(client.write("PATCH", &path, MERGE_PATCH, patch).await.code, 200);
    let list = client.get_json(CONFIG_MAPS).await;
    assert_eq!(client.get(CONFIG_MAPS, PROTOBUF).await.protobuf(), list);
}

#[tokio::test]
async fn long_lists_have_the_bytes_of_the_tree_in_every_version_and_form() {
    let client = Client::new().await;
    let path = |version: &str| {
        format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers")
    };
    for index in 0..24 {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let autoscaler = json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": format!("a{index:02}"), "annotations": {"text": "x".repeat(100_000)}},
            "spec": {"scaleTargetRef": target, "maxReplicas": 3},
        });
        assert_eq!(client.post_json(&path("v2"), &autoscaler).await.code, 201);
    }
    // The stored version is v2. The other forms must neither set nor use the lengths that its
    // objects remember.
    let partial = ";g=meta.k8s.io;v=v1;as=PartialObjectMetadataList";
    for _ in 0..2 {
        for (version, form) in [("v1", ""), ("v2", partial), ("v2", "")] {
            let path = path(version);
            let tree = client.get(&path, &format!("{JSON}{form}")).await.json();
            let body = client.get(&path, &format!("{PROTOBUF}{form}")).await.body;
            assert!(body.len() > 2_400_000, "{version}{form}");
            let is_equal = body == protobuf::encode(&tree).unwrap();
            assert!(is_equal, "{version}{form}");
        }
    }
}

#[tokio::test]
async fn stored_pods_are_translated_without_a_tree() {
    let client = Client::new().await;
    let path = format!("{PODS}/a");
    let assert_translated = async || {
        let stored = client.get(&path, JSON).await;
        let expected = protobuf::encode(&stored.json()).unwrap();
        assert_eq!(client.get(&path, PROTOBUF).await.body, expected);
        assert_eq!(protobuf::translate(&stored.body), Some(expected));
    };
    client.create_pod("a").await;
    assert_translated().await;

    // A binding edits the stored text instead of serializing a tree.
    let binding = json!({
        "apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": "n1"},
        "metadata": {"name": "a", "annotations": {"note": "\"é\"\n"}},
    });
    let bound = client.post_json(&format!("{path}/binding"), &binding).await;
    assert_eq!(bound.code, 201, "{bound:?}");
    assert_translated().await;

    let container = json!({
        "name": "app", "image": "nginx", "imageID": "nginx", "ready": true, "restartCount": 0,
        "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}},
    });
    let patch = json!({"status": {"phase": "Running", "containerStatuses": [container]}});
    let status = format!("{path}/status");
    let running = client.write("PATCH", &status, MERGE_PATCH, patch.to_string()).await;
    assert_eq!(running.code, 200, "{running:?}");
    assert_translated().await;
}

/// Removes the complete frames from the front of the buffer, and returns them.
fn frames(bytes: &mut Vec<u8>) -> Vec<Bytes> {
    let mut frames = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
        let length = u32::from_be_bytes(*length) as usize;
        let Some(frame) = rest.get(..length) else {
            break;
        };
        frames.push(Bytes::copy_from_slice(frame));
        bytes.drain(..4 + length);
    }
    frames
}

/// Checks the event type of a frame, and decodes its object.
fn object_of(frame: &Bytes, kind: &str) -> Value {
    let start = frame.windows(4).position(|it| it == b"k8s\0").unwrap();
    let head = protobuf::watch_event(kind, &frame[start..]);
    assert_eq!(head, frame[..], "{kind}");
    protobuf::decode(&frame[start..], ("", "")).unwrap()
}

#[tokio::test]
async fn watch_frames_are_length_prefixed() {
    let client = Client::new().await;
    client.create_pod("a").await;
    let path = format!(
        "{PODS}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );
    let accept = "application/vnd.kubernetes.protobuf;stream=watch";
    let request = as_admin("GET", &path).header("accept", accept);
    let response = client.response(request.body(Body::empty()).unwrap()).await;
    assert_eq!(response.headers()["content-type"], accept);
    let mut chunks = response.into_body().into_data_stream();
    let mut bytes = Vec::new();
    let mut seen = Vec::new();
    while seen.len() < 2 {
        bytes.extend_from_slice(&chunks.next().await.unwrap().unwrap());
        seen.extend(frames(&mut bytes));
    }
    let stored = client.get(&format!("{PODS}/a"), JSON).await;
    assert_eq!(object_of(&seen[0], "ADDED"), stored.json());
    let bookmark = object_of(&seen[1], "BOOKMARK");
    let annotations = &bookmark["metadata"]["annotations"];
    assert_eq!(annotations["k8s.io/initial-events-end"], "true");

    let path = format!("{PODS}?watch=1");
    let request = as_admin("GET", &path).header("accept", "application/yaml");
    let rejected = client.call(request).await;
    assert_eq!(rejected.code, 406);
    assert!(String::from_utf8_lossy(&rejected.body).contains("protobuf;stream=watch"));
}

#[tokio::test]
async fn malformed_protobuf_is_rejected() {
    let client = Client::new().await;
    for (body, message) in [
        (
            &b"k8s\0"[..],
            "the object provided is unrecognized (must be of type ConfigMap): empty body (6b387300)",
        ),
        (
            b"{}",
            "the object provided is unrecognized (must be of type ConfigMap): provided data does not appear to be a \
             protobuf message, expected prefix [107 56 115 0] (7b7d)",
        ),
        (
            b"k8s\0\x12\x01\x0a",
            "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: unexpected EOF",
        ),
    ] {
        let rejected = client.write("POST", CONFIG_MAPS, PROTOBUF, body).await;
        rejected.assert_error(400, message);
    }
    let rejected = client.post(CONFIG_MAPS, &testing::pod("a")).await;
    assert_eq!(rejected.code, 400);
    let message = rejected.protobuf()["message"].to_string();
    let expected = "cannot be handled as a ConfigMap";
    assert!(message.contains(expected), "{message}");
    let rejected = client.write("PATCH", &format!("{CONFIG_MAPS}/a"), PROTOBUF, "").await;
    assert_eq!(rejected.code, 415);
    // Errors use the accepted format, whichever step they come from.
    let request = Request::get(CONFIG_MAPS).header("accept", PROTOBUF);
    let unauthorized = client.call(request).await;
    assert_eq!(unauthorized.code, 401);
    assert_eq!(unauthorized.protobuf()["reason"], "Unauthorized");
    let rejected = client.get("/api/v1/foos", "application/yaml").await;
    assert_eq!(rejected.code, 404);
    assert_eq!(rejected.header("content-type"), "application/yaml");
}
