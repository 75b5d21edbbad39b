//! ComponentStatus: computed when it is read, read-only, and deprecated.

use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_apiserver::testing::MemoryStore;
use kontiki_apiserver::{Component, Components, Options};

use super::*;

const PATH: &str = "/api/v1/componentstatuses";

struct FakeComponents;

impl Components for FakeComponents {
    fn check_health(&self) -> BoxFuture<'static, Vec<Component>> {
        let component = |name: &str, health| Component { name: name.to_owned(), health };
        let components = vec![
            component("store-b", Err("no answer within 2 s".to_owned())),
            component("scheduler", Ok("ok".to_owned())),
        ];
        Box::pin(std::future::ready(components))
    }
}

async fn client() -> Client {
    let options = Options { components: Arc::new(FakeComponents), ..Options::default() };
    let server = testing::server_with_options(MemoryStore::default(), options).await;
    Client(router(server, RestOptions::default()))
}

#[tokio::test]
async fn component_statuses_support_list_get_and_selectors() {
    let client = client().await;
    let response = client.get(PATH, JSON).await;
    let warning = "299 - \"v1 ComponentStatus is deprecated in v1.19+\"";
    assert_eq!(response.header("warning"), warning);
    let expected = json!({
        "kind": "ComponentStatusList", "apiVersion": "v1", "metadata": {}, "items": [
            {"metadata": {"name": "scheduler"},
                "conditions": [{"type": "Healthy", "status": "True", "message": "ok"}]},
            {"metadata": {"name": "store-b"},
                "conditions": [{"type": "Healthy", "status": "Unknown", "error": "no answer within 2 s"}]},
        ],
    });
    assert_eq!(response.json(), expected);
    let one = client.get(&format!("{PATH}/store-b"), JSON).await;
    let mut single = expected["items"][1].clone();
    single["apiVersion"] = "v1".into();
    single["kind"] = "ComponentStatus".into();
    assert_eq!(one.json(), single);
    let selected = format!("{PATH}?fieldSelector=metadata.name=scheduler");
    let selected = client.get_json(&selected).await;
    assert_eq!(selected["items"].as_array().map(Vec::len), Some(1));
    let absent = client.get(&format!("{PATH}/nobody"), JSON).await;
    absent.assert_error(404, "componentstatuses \"nobody\" not found");
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let table = client.get(PATH, table).await.json();
    assert_eq!(table["rows"][1]["cells"][1], "Unhealthy");
    let protobuf = client.get(PATH, "application/vnd.kubernetes.protobuf").await;
    assert_eq!(protobuf.code, 200);
}

#[tokio::test]
async fn component_statuses_reject_writes_and_watches() {
    let client = client().await;
    let watch = client.get(&format!("{PATH}?watch=true"), JSON).await;
    let message = "watch is not supported on resources of kind \"componentstatuses\"";
    watch.assert_error(405, message);
    let body = json!({"metadata": {"name": "mine"}}).to_string();
    for (method, path) in [("POST", PATH.to_owned()), ("DELETE", format!("{PATH}/scheduler"))] {
        let response = client.write(method, &path, JSON, body.clone()).await;
        assert_eq!(response.code, 405, "{method}");
    }
    let apply = format!("{PATH}/mine?fieldManager=me");
    let applied = client.write("PATCH", &apply, APPLY_PATCH, body).await;
    assert_eq!(applied.code, 405);
}
