//! Admission of the ConfigMap with the cluster-wide settings.

use anyhow::Result;
use kontiki_tests::eventually;
use serde_json::{Value, json};

use crate::server::TestServer;

const NAME: &str = "kontiki-settings";
const IN_KUBE_SYSTEM: &str = "/api/v1/namespaces/kube-system/configmaps";
const IN_DEFAULT: &str = "/api/v1/namespaces/default/configmaps";

/// Contents that are refused, each with a part of the message.
fn invalid_contents() -> [(Value, &'static str); 3] {
    [
        (json!({"data": {"acess-log": "true"}}), "acess-log: unknown key"),
        (
            json!({"data": {"access-log": "often"}}),
            "access-log: invalid value \"often\": expected true or false",
        ),
        (json!({"binaryData": {"dns-hosts": "//4="}}), "dns-hosts: the value is not text"),
    ]
}

fn config_map(name: &str, contents: &Value) -> Value {
    let mut object = contents.clone();
    object["metadata"] = json!({"name": name});
    object
}

async fn start_server() -> TestServer {
    let server = TestServer::start(|_| {}).await;
    let admin = server.admin();
    for path in ["/api/v1/namespaces/kube-system", "/api/v1/namespaces/default"] {
        eventually("the namespace exists", || async {
            admin.get(path).await.ok().filter(|it| it.code == 200)
        })
        .await;
    }
    server
}

#[tokio::test]
async fn invalid_settings_are_refused_with_the_name_of_the_key() -> Result<()> {
    let server = start_server().await;
    let admin = server.admin();
    for (contents, message) in invalid_contents() {
        let created = admin.post(IN_KUBE_SYSTEM, &config_map(NAME, &contents)).await?;
        created.expect_error(403, "Forbidden", message)?;
    }

    let valid = json!({"data": {"access-log": "true", "address-pool": "192.0.2.16/28"}});
    admin.post(IN_KUBE_SYSTEM, &config_map(NAME, &valid)).await?.expect_code(&[201])?;
    let path = format!("{IN_KUBE_SYSTEM}/{NAME}");
    for (contents, message) in invalid_contents() {
        admin.patch("merge", &path, &contents).await?.expect_error(403, "Forbidden", message)?;
    }
    assert_eq!(admin.get(&path).await?.json()?["data"], valid["data"]);

    let patch = json!({"data": {"access-log": "false"}});
    let patched = admin.patch("merge", &path, &patch).await?.json()?;
    assert_eq!(patched["data"]["access-log"], "false");
    Ok(())
}

#[tokio::test]
async fn other_config_maps_are_not_checked_as_settings() -> Result<()> {
    let server = start_server().await;
    let admin = server.admin();
    for (collection, name) in [(IN_KUBE_SYSTEM, "other-settings"), (IN_DEFAULT, NAME)] {
        for (contents, _) in invalid_contents() {
            admin.post(collection, &config_map(name, &contents)).await?.expect_code(&[201])?;
            admin.delete(&format!("{collection}/{name}")).await?.expect_code(&[200])?;
        }
    }
    Ok(())
}
