//! The proxy subresources: selects the pod, service endpoint or node that a request is forwarded
//! to, and connects to it.
//!
//! Pods are reached through their node's agent, because a replica may have no route to them. Other
//! addresses are dialed directly, except those that are local to the replica's machine.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use kontiki_base::limits::OUTBOUND_CONNECT_TIMEOUT;
use kontiki_base::status::{Reason, Status};
use kontiki_outbound::insecure_client_config;
use kontiki_scheme::kind::Subresource;
use rustls::pki_types::ServerName;
use serde_json::json;
use tokio_rustls::TlsConnector;

use super::connect::{NodeStreamRequest, node_of};
use crate::authz::Attributes;
use crate::extensions::outbound::{Address, Io, choose_endpoint, is_forbidden, service_port_name};
use crate::nodes::kubelets;
use crate::nodes::tunnel::{NodeRequest, PodPort, TunnelIo};
use crate::request::{Context, Target};
use crate::server::ApiServer;

/// The destination of a proxied request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyTarget {
    pub route: ProxyRoute,
    /// Whether to use TLS. As upstream, the certificate is not verified.
    pub is_tls: bool,
}

/// How to reach the destination of a proxied request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyRoute {
    /// Through an agent.
    Node(NodeStreamRequest),
    /// By the replica's own routes.
    Direct(SocketAddr),
}

/// `[scheme:]name[:port]`, as upstream's `SplitSchemeNamePort` reads it.
struct ProxyName<'a> {
    is_tls: bool,
    name: &'a str,
    port: &'a str,
}

fn named(text: &str) -> Option<ProxyName<'_>> {
    let parts: Vec<&str> = text.split(':').collect();
    let (scheme, name, port) = match parts.as_slice() {
        [name] => ("", *name, ""),
        [name, port] => ("", *name, *port),
        [scheme, name, port] => (*scheme, *name, *port),
        _ => return None,
    };
    let is_tls = match scheme {
        "https" => true,
        "http" | "" => false,
        _ => return None,
    };
    (!name.is_empty()).then_some(ProxyName { is_tls, name, port })
}

fn number(port: &str) -> Option<u16> {
    port.parse().ok().filter(|port| *port > 0)
}

fn unavailable(message: impl std::fmt::Display) -> Status {
    Status::new(Reason::ServiceUnavailable, message.to_string())
}

impl ApiServer {
    /// Authorizes a proxy request and resolves its destination. `verb` is the API verb for the
    /// request's HTTP method.
    pub async fn resolve_proxy(
        &self,
        context: &Context,
        target: &Target,
        verb: &str,
        path: &str,
    ) -> Result<ProxyTarget, Status> {
        self.authorize(context, verb, target).await?;
        let kind = target.kind.plural();
        let mut options = json!({
            "apiVersion": "v1",
            "kind": format!("{}ProxyOptions", target.kind.kind()),
            "path": path,
        });
        self.admit_connect(context, target, &mut options).await?;
        let singular = kind.strip_suffix('s').unwrap_or(kind);
        let invalid =
            || Status::bad_request(format!("invalid {singular} request {:?}", target.name));
        let named = named(&target.name).ok_or_else(invalid)?;
        let object = Target { name: named.name.to_owned(), ..target.clone() };
        let found = self.find_or_catch_up(context, &object).await?;
        let way = match kind {
            "pods" => {
                let pod = found.typed::<Pod>()?;
                let port = pod_port(&named, &pod).ok_or_else(invalid)?;
                check_pod(&pod)?;
                let request =
                    NodeRequest::DialPod(PodPort { pod_uid: found.header.uid.to_string(), port });
                let node = node_of(&found)?;
                ProxyRoute::Node(NodeStreamRequest { node, request })
            }
            "services" => self.endpoint(&object, found.typed::<Service>()?.as_ref(), &named)?,
            _ => match named.port {
                "" => ProxyRoute::Node(NodeStreamRequest {
                    node: object.name,
                    request: NodeRequest::Http,
                }),
                port => {
                    let port = number(port).ok_or_else(invalid)?;
                    node_port(&object.name, found.typed::<Node>()?.as_ref(), port)?
                }
            },
        };
        // The connection to an agent or kubelet is already encrypted.
        let is_agent = matches!(&way, ProxyRoute::Node(to) if to.request == NodeRequest::Http);
        Ok(ProxyTarget { route: way, is_tls: named.is_tls && !is_agent })
    }

    /// Whether the user may forward ports to the pod of a proxy request. Unlike the proxy, port
    /// forwarding reaches all ports of the pod, even on the loopback interface.
    pub fn may_forward_ports(&self, context: &Context, proxied_pod: &Target) -> bool {
        named(&proxied_pod.name).is_some_and(|named| {
            let pod = Target {
                name: named.name.to_owned(),
                subresource: Some(Subresource::PortForward),
                ..proxied_pod.clone()
            };
            self.decide(&Attributes::new(&context.user, "create", &pod)).is_allowed()
        })
    }

    /// A ready endpoint of a service.
    fn endpoint(
        &self,
        target: &Target,
        service: &Service,
        named: &ProxyName<'_>,
    ) -> Result<ProxyRoute, Status> {
        let name = &target.name;
        let port_name = match number(named.port) {
            None => named.port,
            Some(number) => service_port_name(service, name, number).map_err(unavailable)?,
        };
        let snapshot = self.store().snapshot();
        let random = &*self.options().random;
        let Address { ip, port, node, pod_uid } =
            choose_endpoint(&snapshot, random, &target.namespace, name, port_name)
                .map_err(unavailable)?;
        check(ip)?;
        Ok(match (node, pod_uid) {
            (Some(node), Some(pod_uid)) => ProxyRoute::Node(NodeStreamRequest {
                node: node.to_string(),
                request: NodeRequest::DialPod(PodPort { pod_uid: pod_uid.to_string(), port }),
            }),
            _ => ProxyRoute::Direct(SocketAddr::new(ip, port)),
        })
    }

    /// Connects to the destination. The caller must have authorized `user`.
    pub async fn dial_proxy(&self, user: &str, to: &ProxyTarget) -> Result<Box<dyn Io>, Status> {
        let failed = |error: String| unavailable(format!("error trying to reach service: {error}"));
        let stream: Box<dyn Io> = match &to.route {
            ProxyRoute::Node(on_node) => {
                let opened = self.connect_node(user, on_node.clone()).await;
                Box::new(TunnelIo::from(opened.map_err(|status| failed(status.message))?))
            }
            ProxyRoute::Direct(address) => {
                let address =
                    Address { ip: address.ip(), port: address.port(), node: None, pod_uid: None };
                let dialing = self.options().outbound.dialer.dial(&address);
                let dialed = tokio::time::timeout(OUTBOUND_CONNECT_TIMEOUT, dialing).await;
                let dialed = dialed.map_err(|_| failed("i/o timeout".into()))?;
                dialed.map_err(|error| {
                    let ip = address.ip;
                    let port = address.port;
                    failed(format!("dial tcp {ip}:{port}: connect: {error}"))
                })?
            }
        };
        if !to.is_tls {
            return Ok(stream);
        }
        let config = insecure_client_config().map_err(|error| failed(format!("tls: {error}")))?;
        // The certificate is not verified, so any name will do.
        let name = ServerName::IpAddress(IpAddr::from([0, 0, 0, 0]).into());
        let opening = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let opened = tokio::time::timeout(OUTBOUND_CONNECT_TIMEOUT, opening).await;
        let opened = opened.map_err(|_| failed("tls: i/o timeout".into()))?;
        Ok(Box::new(opened.map_err(|error| failed(format!("tls: {error}")))?))
    }
}

/// The requested port, or else the first container port, or else the scheme's default.
fn pod_port(named: &ProxyName<'_>, pod: &Pod) -> Option<u16> {
    if !named.port.is_empty() {
        return number(named.port);
    }
    let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    match containers.find_map(|container| container.ports.as_ref()?.first()) {
        Some(port) => u16::try_from(port.container_port).ok(),
        None if named.is_tls => Some(443),
        None => Some(80),
    }
}

/// Rejects a pod without an address, and one with an address that is local to a machine.
fn check_pod(pod: &Pod) -> Result<(), Status> {
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_ref()?.parse().ok());
    check(address.ok_or_else(|| Status::bad_request("address not allowed"))?)
}

fn check(address: IpAddr) -> Result<(), Status> {
    if is_forbidden(address) {
        return Err(Status::bad_request("address not allowed"));
    }
    Ok(())
}

/// The route to a port of a node. The port of the kubelet API leads to the agent or kubelet,
/// and others are dialed directly.
fn node_port(name: &str, node: &Node, port: u16) -> Result<ProxyRoute, Status> {
    if port == kubelets::DEFAULT_PORT || Some(port) == kubelets::reported_port(node) {
        return Ok(ProxyRoute::Node(NodeStreamRequest {
            node: name.to_owned(),
            request: NodeRequest::Http,
        }));
    }
    let internal = kubelets::address_of(node, "InternalIP")
        .ok_or_else(|| unavailable(format!("no preferred addresses found for node {name:?}")))?;
    check(internal)?;
    Ok(ProxyRoute::Direct(SocketAddr::new(internal, port)))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn typed<T: serde::de::DeserializeOwned>(object: &Value) -> T {
        kontiki_base::json::from_value(object).unwrap()
    }

    #[test]
    fn parses_scheme_name_and_port() {
        let read = |text| named(text).map(|parsed| (parsed.is_tls, parsed.name, parsed.port));
        assert_eq!(read("web"), Some((false, "web", "")));
        assert_eq!(read("web:80"), Some((false, "web", "80")));
        assert_eq!(read("https:web:metrics"), Some((true, "web", "metrics")));
        assert_eq!(read("https:web:"), Some((true, "web", "")));
        assert_eq!(read("http:web:80"), Some((false, "web", "80")));
        for bad in ["", ":80", "ftp:web:80", "a:b:c:d", "https::80"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }

    #[test]
    fn pod_port_defaults_to_first_container_port() {
        let pod = json!({"spec": {"containers": [{}, {"ports": [{"containerPort": 8080}]}]}});
        let port = |text, pod: &Value| pod_port(&named(text).unwrap(), &typed(pod));
        assert_eq!(port("web", &pod), Some(8080));
        assert_eq!(port("web:81", &pod), Some(81));
        assert_eq!(port("web", &json!({})), Some(80));
        assert_eq!(port("https:web:", &json!({})), Some(443));
        assert_eq!(port("web:http", &pod), None);
        assert_eq!(port("web:65536", &pod), None);
    }

    #[test]
    fn rejects_machine_local_addresses() {
        let node = |ip: &str| {
            typed::<Node>(
                &json!({"status": {"addresses": [{"type": "InternalIP", "address": ip}]}}),
            )
        };
        assert!(node_port("n", &node("127.0.0.1"), 22).is_err());
        assert!(node_port("n", &node("169.254.169.254"), 80).is_err());
        assert!(node_port("n", &Node::default(), 80).is_err());
        let way = node_port("n", &node("10.0.0.7"), 9100).unwrap();
        assert_eq!(way, ProxyRoute::Direct("10.0.0.7:9100".parse().unwrap()));
        assert!(matches!(node_port("n", &node("10.0.0.7"), 10250), Ok(ProxyRoute::Node(_))));
        assert!(check_pod(&typed(&json!({"status": {"podIP": "127.0.0.1"}}))).is_err());
        assert!(check_pod(&typed(&json!({"status": {}}))).is_err());
    }
}
