//! Rotation of the authorities. The submodules test tokens, revocations and wrong dates.

mod dates;
mod machines;
mod revocation;
mod tokens;

use kontiki::https::Client;
use kontiki::kubeconfig::{self, Access};
use kontiki_tests::{Gateway, LocalCluster, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::load::{Load, MAPS};

#[tokio::test(flavor = "multi_thread")]
async fn authorities_rotate_and_nobody_is_disconnected() {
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
        serde_json::from_str(&cluster.must(&["certificates", "status", "--json"])).unwrap()
    };
    let answers = async |access: &Access| {
        let answer = Client::new(access.clone()).unwrap().get(MAPS).await;
        answer.is_ok_and(|answer| answer.code == 200)
    };
    let at_gateway = |access: &Access| Access {
        server: gateway.access().server,
        ..access.clone()
    };
    assert_eq!(
        (&status()["step"], &status()["behind"]),
        (&json!(""), &json!([]))
    );
    cluster.refused(&["certificates", "rotate", "--retire"]);

    cluster.must(&["certificates", "rotate"]);
    load.goes_on().await;
    assert_eq!(status()["step"], "sign");
    assert!(answers(&before).await && answers(&at_gateway(&before)).await);
    let joined = Gateway::join(&cluster).await;
    let others = others.to_str().unwrap();
    cluster.must(&["certificates", "renew", "--kubeconfig", others]);

    // That a gateway has followed the last step says nothing about the next one.
    gateway.signal(Signal::SIGSTOP);
    cluster.refused(&["certificates", "rotate", "--retire", "--wait", "0"]);
    eventually("only the stopped gateway is behind", || async {
        let status = cluster.kontiki(&["certificates", "status", "--json"]);
        let status: Value = serde_json::from_slice(&status.stdout).ok()?;
        let port = gateway.access().server.rsplit(':').next()?.to_owned();
        (status["behind"] == json!([format!("gateway gateway-{port}")])).then_some(())
    })
    .await;
    gateway.signal(Signal::SIGCONT);
    cluster.must(&["certificates", "rotate", "--retire"]);
    load.goes_on().await;
    assert_eq!(
        (&status()["step"], &status()["behind"]),
        (&json!("retire"), &json!([]))
    );
    let now = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let renewed = kubeconfig::read(others.as_ref()).unwrap();
    for access in [&now, &renewed] {
        assert!(answers(access).await);
        assert!(answers(&at_gateway(access)).await);
    }
    let mixed = Access {
        identity: before.identity.clone(),
        ..now
    };
    assert!(!answers(&before).await && !answers(&mixed).await);
    assert!(answers(&joined.access()).await);
    assert_eq!(pids(), started, "nothing was restarted");
    load.end(&cluster).await;
}
