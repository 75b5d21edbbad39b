//! Tests of the report about failing sites.

use kontiki_routes::failures::{Failure, Stage};

use super::*;

/// A port that refuses connections for as long as the socket exists.
fn closed_port() -> (tokio::net::TcpSocket, SocketAddr) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

async fn await_failures(proxy: &Proxy, probes_all: bool, count: usize) -> Vec<Failure> {
    let polling = async {
        loop {
            let failures = proxy.failures(probes_all).failures;
            if failures.len() == count {
                return failures;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.unwrap()
}

#[tokio::test]
async fn failed_request_is_reported_until_a_probe_connects() {
    let (socket, closed) = closed_port();
    let services = vec![("good", vec![pod().await], false), ("bad", vec![closed], false)];
    let (proxy, address, _) = proxy(services).await;
    for (host, status) in [("good.io", 200), ("bad.io", 502), ("unknown.io", 404)] {
        assert_eq!(send(address, request("GET", host, "/a"), "").await.0, status);
    }
    let failure = await_failures(&proxy, false, 1).await.remove(0);
    assert_eq!((failure.name.as_str(), &failure.sites[..]), ("bad", &["bad.io".to_owned()][..]));
    assert_eq!((failure.stage, failure.n_failed), (Stage::Connection, 1));
    assert_eq!(failure.error, "the pod refused the connection (502)");
    let _listener = socket.listen(16).unwrap();
    await_failures(&proxy, false, 0).await;
}

#[tokio::test]
async fn site_with_a_successful_request_is_reported_as_working() {
    let services = vec![("good", vec![pod().await], false), ("idle", vec![pod().await], false)];
    let (proxy, address, _) = proxy(services).await;
    assert_eq!(send(address, request("GET", "good.io", "/"), "").await.0, 200);
    let polling = async {
        while proxy.failures(false).successes.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.unwrap();
    let [success] = &proxy.failures(false).successes[..] else { panic!("expected one site") };
    assert_eq!((success.name.as_str(), &success.sites[..]), ("good", &["good.io".to_owned()][..]));
}

#[tokio::test]
async fn probes_find_a_site_without_visitors_unless_one_of_its_pods_answers() {
    let (_socket, closed) = closed_port();
    let services = vec![
        ("half", vec![closed, pod().await], false),
        ("empty", Vec::new(), false),
        ("bad", vec![closed], false),
    ];
    let (proxy, ..) = proxy(services).await;
    let failure = await_failures(&proxy, true, 1).await.remove(0);
    assert_eq!((failure.name.as_str(), failure.cause.as_str()), ("bad", "connect_refused"));
    assert_eq!((failure.n_failed, failure.has_worked), (0, false));
}

#[test]
fn expiry_of_a_certificate_is_a_metric_while_it_is_served() {
    let proxy = Proxy::default();
    let series = r#"kontiki_proxy_certificate_expires_seconds{namespace="watch",secret="tls"} "#;
    let value = || {
        let text = kontiki_base::metrics::METRICS.render();
        text.lines().find_map(|line| line.strip_prefix(series)?.parse::<u64>().ok())
    };
    proxy.set_certificates(BTreeMap::from([("watch/tls".to_owned(), certificate("a.io").0)]));
    // rcgen's certificates expire at the start of the year 4096.
    assert_eq!(value(), Some(67_090_118_400));
    proxy.set_certificates(BTreeMap::new());
    assert_eq!(value(), None);
}
