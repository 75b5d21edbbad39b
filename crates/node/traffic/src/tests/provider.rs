//! Tests of the features that a hosting provider's network needs: health checks, the PROXY protocol
//! and floating IPs.

use super::*;

const HEALTH_PORT: u16 = 10256;
const HEADER: &str = "PROXY TCP4 203.0.113.9 192.0.2.1 50000 80\r\n";

fn assignment(node: &NodeState, data: &serde_json::Value) -> Vec<Change> {
    let json = json!({"data": data}).to_string().into();
    let settings = Change { kind: Kind::Settings, name: Name::default(), json };
    [web(), vec![Change::node(node), settings]].concat()
}

fn has_address(address: std::net::IpAddr) -> bool {
    let listed = Command::new("ip").args(["address", "show", "dev", "lo"]).output().unwrap();
    String::from_utf8_lossy(&listed.stdout).contains(&format!(" {address}/32 "))
}

/// Sends `header` (a PROXY protocol header, or nothing) and then a health check for `path`. Returns
/// the status code, or `None` if there is no answer.
async fn check(header: &str, path: &str) -> Option<u16> {
    let mut stream = TcpStream::connect((HOME, HEALTH_PORT)).await.ok()?;
    stream.write_all(format!("{header}GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    response.get(9..12)?.parse().ok()
}

async fn wait_for_statuses(healthz: u16, livez: u16) {
    let expected = [Some(healthz), Some(livez)];
    let statuses = async || [check("", "/healthz").await, check("", "/livez").await];
    eventually(&format!("{expected:?}"), async || statuses().await == expected).await;
}

#[tokio::test]
async fn health_port_follows_the_node_outlasts_the_agent_and_is_left_to_kube_proxy() {
    set_up().await;
    let mut node = TestNode::new("node");
    node.options.health_port = Some(HEALTH_PORT);
    let other_program = TcpListener::bind((HOME, HEALTH_PORT)).await.unwrap();
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    assert_serves(agent.serve_web().await).await;
    drop(other_program);
    wait_for_statuses(503, 503).await;

    let ready = NodeState { has_rules: true, ..NodeState::default() };
    agent.assign(assignment(&ready, &json!({})));
    wait_for_statuses(200, 200).await;
    assert_eq!([check(HEADER, "/healthz").await, check("", "/").await], [Some(200), Some(404)]);
    agent.kill().await;
    assert_eq!(check("", "/healthz").await, Some(200));

    let agent = TestAgent::start(&node, Vec::new()).await;
    agent.assign(assignment(&NodeState { is_leaving: true, ..ready.clone() }, &json!({})));
    wait_for_statuses(503, 200).await;
    agent.assign(assignment(&ready, &json!({"disable": "services"})));
    let is_free = async || TcpListener::bind((HOME, HEALTH_PORT)).await.is_ok();
    eventually("the port is free", is_free).await;
}

#[tokio::test]
async fn proxy_serves_a_balancer_at_a_floating_ip_until_that_is_removed() {
    set_up().await;
    let node = TestNode::new("node");
    let address = [203, 0, 113, 7].into();
    let mut agent = TestAgent::start(&node, Vec::new()).await;
    let with_address = NodeState { floating_ips: [address].into(), ..NodeState::default() };
    let settings = json!({"proxy-protocol-sources": "127.0.0.1 203.0.113.7"});
    agent.assign(assignment(&with_address, &settings));
    agent.wait_for(is_listening).await;
    eventually("the address is added", async || has_address(address)).await;
    let mut stream = TcpStream::connect((address, 80)).await.unwrap();
    stream.write_all(HEADER.as_bytes()).await.unwrap();
    assert_echoes(&mut upgrade(stream).await).await;

    agent.assign(assignment(&NodeState::default(), &settings));
    eventually("the address is removed", async || !has_address(address)).await;
}
