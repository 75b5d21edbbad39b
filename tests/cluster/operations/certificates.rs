//! CA rotation. The submodules test join tokens, revocation and certificate validity dates.

mod dates;
mod machines;
mod revocation;
mod tokens;

use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_tests::{CONFIG_MAPS, Gateway, LocalCluster, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::load::Load;

#[tokio::test(flavor = "multi_thread")]
async fn ca_rotation_keeps_clients_connected() {
    let cluster = LocalCluster::up(3, 1);
    let gateway = Gateway::join(&cluster).await;
    let load = Load::start(&cluster).await;
    let before = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let others = cluster.scratch().join("others-kubeconfig");
    std::fs::copy(cluster.kubeconfig(), &others).unwrap();
    let pids =
        || ["server-1", "server-2", "server-3", "node-1"].map(|it| cluster.process(it).pid());
    let started = pids();
    let status = || -> Value {
        serde_json::from_str(&cluster.run_ok(&["certificates", "status", "--json"])).unwrap()
    };
    let is_served = async |access: &ClientConfig| {
        let response = Client::new(access.clone()).unwrap().get(CONFIG_MAPS).await;
        response.is_ok_and(|response| response.code == 200)
    };
    let at_gateway =
        |access: &ClientConfig| ClientConfig { server: gateway.access().server, ..access.clone() };
    assert_eq!((&status()["step"], &status()["behind"]), (&json!(""), &json!([])));
    cluster.run_err(&["certificates", "rotate", "--retire"]);

    cluster.run_ok(&["certificates", "rotate"]);
    load.wait_for_progress().await;
    assert_eq!(status()["step"], "sign");
    assert!(is_served(&before).await && is_served(&at_gateway(&before)).await);
    let joined = Gateway::join(&cluster).await;
    let others = others.to_str().unwrap();
    cluster.run_ok(&["certificates", "renew", "--kubeconfig", others]);

    // A gateway that completed the previous step must still be waited for in the next.
    gateway.signal(Signal::SIGSTOP);
    cluster.run_err(&["certificates", "rotate", "--retire", "--wait", "0"]);
    eventually("only the stopped gateway is behind", || async {
        let status = cluster.kontiki(&["certificates", "status", "--json"]);
        let status: Value = serde_json::from_slice(&status.stdout).ok()?;
        let port = gateway.access().server.rsplit(':').next()?.to_owned();
        (status["behind"] == json!([format!("gateway gateway-{port}")])).then_some(())
    })
    .await;
    gateway.signal(Signal::SIGCONT);
    cluster.run_ok(&["certificates", "rotate", "--retire"]);
    load.wait_for_progress().await;
    assert_eq!((&status()["step"], &status()["behind"]), (&json!("retire"), &json!([])));
    let now = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let renewed = kubeconfig::read(others.as_ref()).unwrap();
    for access in [&now, &renewed] {
        assert!(is_served(access).await);
        assert!(is_served(&at_gateway(access)).await);
    }
    let mixed = ClientConfig { identity: before.identity.clone(), ..now };
    assert!(!is_served(&before).await && !is_served(&mixed).await);
    assert!(is_served(&joined.access()).await);
    assert_eq!(pids(), started, "a process was restarted");
    load.end(&cluster).await;
}
