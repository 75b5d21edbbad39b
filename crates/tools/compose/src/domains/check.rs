//! Waits until the URLs of a project answer over HTTPS, or reports why a URL does not answer.
//!
//! The check has four steps: the service becomes ready, the host name resolves to the cluster, the
//! certificate is issued, and a request reaches a pod through the ingress proxy.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use http::StatusCode;
use k8s_openapi::api::core::v1::{Event, Node, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_base::retry::Policy;
use kontiki_client::typed::{self, Decode as _};
use kontiki_io::output::Progress;
use kontiki_outbound::Trust;
use kontiki_routes::ingress::maintenance;
use kontiki_routes::{HTTPS_PORT, NODE_CONDITION, issuance};
use serde_json::json;
use tokio::time::Instant;

use super::network::{Network, Reply, System};
use super::objects::secret_name;
use super::site::correct_local_port;
use super::{Domain, Route, Site};
use crate::cluster::Cluster;
use crate::progress;
use crate::project::Project;
use crate::service::Condition;
use crate::workload::Kind;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a problem must last before the user is told about it. Brief problems are normal.
const NOTE_DELAY: Duration = Duration::from_secs(3);
/// The bodies of the proxy's own 308, 404 and 500 responses. They distinguish a response of the
/// proxy from that of a pod or another server.
const PROXY_REDIRECT: &str = "redirecting to the URL in the Location header";
const PROXY_NOT_FOUND: &str = "no Ingress or route matches this host and path";
const PROXY_NO_BACKEND: &str = "the route has no valid backend";

/// Why a URL does not answer yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Obstacle {
    pub stage: Stage,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// No node reports that it serves the Ingress.
    NotServed,
    /// The name does not lead to the cluster.
    Dns,
    /// The certificate has not been issued yet.
    Issuing,
    /// The issuer has failed, or refuses to issue the certificate.
    NotIssued,
    /// The request fails.
    Request,
}

impl Stage {
    /// How long an obstacle at this stage may last before the check fails.
    fn timeout(self) -> Duration {
        match self {
            // Do not fail at once on `NotIssued`. The Event that reports the failure may be from an
            // earlier attempt to issue the certificate.
            Self::Dns | Self::NotIssued => Duration::from_secs(10),
            Self::NotServed | Self::Request => Duration::from_secs(60),
            Self::Issuing => Duration::MAX,
        }
    }

    fn with(self, text: impl Into<String>) -> Obstacle {
        Obstacle { stage: self, text: text.into() }
    }
}

/// What the cluster says about a route.
#[derive(Default)]
pub(super) struct Status {
    /// The addresses of the Ingress.
    pub addresses: Vec<IpAddr>,
    /// The CAs that verify the certificate; `None` while there is no certificate.
    pub trust: Option<Trust>,
    /// The progress of issuing the certificate, according to the issuer's newest Event.
    pub order: Option<Obstacle>,
    /// For a local cluster, the address at which its proxy serves HTTPS, or why it does not.
    pub listener: Option<Result<SocketAddr, String>>,
    /// Whether the maintenance page is switched on, so that no request reaches a pod.
    pub is_under_maintenance: bool,
}

/// Waits for the services that have a domain, and prints each URL that answers. `timeout` limits
/// each wait. The project has already been applied, and stays applied if this fails.
pub async fn report(cluster: &Cluster, project: &Project, timeout: Duration) -> Result<()> {
    let mut progress = Progress::default();
    let mut lines = Vec::new();
    let mut failures = Vec::new();
    let mut is_local_authority = false;
    for service in &project.services {
        let is_scaled_to_zero =
            matches!(&service.workload.kind, Kind::Deployment(spec, _) if spec.replicas == Some(0));
        if is_scaled_to_zero {
            continue;
        }
        let Some(domain) = &service.domain else { continue };
        let name = service.name.as_str();
        progress.begin(name);
        // Wait for the new pods first, because the containers of the previous release would answer
        // too.
        let own = (name, &service.workload);
        progress::wait(cluster, &mut progress, own, Condition::Healthy, timeout).await?;
        let is_local = domain.site == Some(Site::Local);
        let routes = domain.routes.iter().filter(|it| it.is_local() == is_local);
        let results = {
            let progress = RefCell::new(&mut progress);
            let shown = RefCell::new(BTreeSet::new());
            let note = |text: &str| {
                if shown.borrow_mut().insert(text.to_owned()) {
                    progress.borrow_mut().note(text);
                }
            };
            let waits = routes.clone().map(|route| {
                wait(async move || observe(cluster, domain, route).await, timeout, &note)
            });
            join_all(waits).await
        };
        if results.iter().all(Result::is_ok) {
            progress.end("is reachable");
        } else {
            progress.fail();
        }
        let listener = results.iter().flatten().find_map(|(_, it)| it.listener.clone()?.ok());
        let port = listener.map_or(domain.local_port, |it| it.port());
        let domain = correct_local_port(cluster, domain, port).await?;
        for (route, result) in routes.zip(results) {
            match result {
                Ok((url, status)) => {
                    is_local_authority |= status.trust.is_some_and(|it| it != Trust::System);
                    lines.push(match &route.redirect {
                        Some(host) => {
                            format!("{url} redirects to {}{}", domain.origin(host), route.path)
                        }
                        None if status.is_under_maintenance => format!(
                            "{name} still shows its maintenance page at {url}. To end that, run \
                             `kontiki compose maintenance off`."
                        ),
                        None => format!("{name} answers at {url}"),
                    });
                }
                Err(Obstacle { stage: Stage::Dns, text }) => {
                    failures.push(text.trim_end_matches('.').to_owned());
                }
                Err(Obstacle { text, .. }) => failures.push(format!(
                    "{}. See `kontiki explain -n {} ingress/{}`",
                    text.trim_end_matches('.'),
                    cluster.namespace,
                    domain.ingress_name(route.redirect.as_deref())
                )),
            }
        }
    }
    if is_local_authority {
        eprintln!(
            "note: the certificates are from the cluster's own CA, so browsers warn until you \
             import that CA. To print it, run `kubectl -n kube-system get configmap \
             kontiki-local-ca -o jsonpath='{{.data.ca\\.crt}}'`."
        );
    }
    for line in lines {
        println!("{line}");
    }
    failures.dedup();
    ensure!(failures.is_empty(), "the services are up, but {}.", failures.join(". Also, "));
    Ok(())
}

/// Repeats an attempt until it succeeds, its obstacle has lasted too long, or `timeout` has passed.
pub(super) async fn wait<T>(
    attempt: impl AsyncFn() -> Result<T, Obstacle>,
    timeout: Duration,
    note: &impl Fn(&str),
) -> Result<T, Obstacle> {
    let mut attempts = Policy::within(timeout, POLL_INTERVAL).start();
    attempts.next().await;
    let mut current = None;
    loop {
        let obstacle = match attempt().await {
            Ok(found) => return Ok(found),
            Err(obstacle) => obstacle,
        };
        current.take_if(|(stage, _)| *stage != obstacle.stage);
        let (_, since) = *current.get_or_insert((obstacle.stage, Instant::now()));
        if since.elapsed() >= obstacle.stage.timeout() {
            return Err(obstacle);
        }
        if attempts.is_last() {
            let text = format!("after {} s, {}", timeout.as_secs(), obstacle.text);
            return Err(obstacle.stage.with(text));
        }
        if since.elapsed() >= NOTE_DELAY {
            note(&obstacle.text);
        }
        attempts.next().await;
    }
}

/// Checks a route once. Returns its URL, and what the cluster says about it.
async fn observe(
    cluster: &Cluster,
    domain: &Domain,
    route: &Route,
) -> Result<(String, Status), Obstacle> {
    let unread = |error| Stage::Request.with(format!("{} was not checked: {error:#}", route.name));
    let status = read_status(cluster, domain, route).await.map_err(unread)?;
    let url = try_route(&System, route, &status).await?;
    Ok((url, status))
}

async fn read_status(cluster: &Cluster, domain: &Domain, route: &Route) -> Result<Status> {
    let objects = &cluster.objects;
    let namespace = &cluster.namespace;
    let own = domain.ingress_for(route.redirect.as_deref());
    let ingress = objects.get(&cluster.path(&json!(own))?).await?;
    let ingress = Ingress::decode(&ingress.context("the Ingress was deleted")?)?;
    let is_under_maintenance = maintenance::is_on(&ingress);
    let balancer = ingress.status.and_then(|it| it.load_balancer?.ingress).unwrap_or_default();
    let mut status = Status {
        addresses: balancer.iter().filter_map(|it| it.ip.as_ref()?.parse().ok()).collect(),
        is_under_maintenance,
        ..Status::default()
    };
    let secret = secret_name(&route.name);
    for name in [secret.clone(), issuance::stand_in_name(&secret)] {
        let path = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
        if let Some(found) = objects.get(&path).await? {
            status.trust = Some(authorities(&Secret::decode(&found)?)?);
            break;
        }
    }
    // Select events by name and not by UID. After a failure, the issuer waits before it tries
    // again, even if the Ingress is deleted and recreated. The relevant event may therefore belong
    // to an earlier Ingress of the same name.
    let path = format!(
        "/api/v1/namespaces/{namespace}/events?fieldSelector=involvedObject.kind%3DIngress,involvedObject.name%3D{}",
        typed::name_of(&own)
    );
    let events = objects.send("GET", &path, None).await?;
    if events.code != 403 {
        status.order = newest_order(&Event::decode_items(&events.json()?)?, &route.name);
    }
    if domain.site == Some(Site::Local) {
        let ip = if cluster.is_at_localhost { None } else { status.addresses.first() };
        let ip = ip.copied().unwrap_or(Ipv4Addr::LOCALHOST.into());
        let nodes = objects.send("GET", "/api/v1/nodes", None).await?;
        let port = match nodes.code {
            403 => Ok(HTTPS_PORT),
            _ => https_port(&Node::decode_items(&nodes.json()?)?),
        };
        status.listener = Some(port.map(|port| SocketAddr::new(ip, port)));
    }
    Ok(status)
}

/// The CAs to trust: the cluster's own CA if it signed the certificate, and otherwise the CAs of
/// this machine.
fn authorities(secret: &Secret) -> Result<Trust> {
    let is_local = annotation(&secret.metadata, issuance::ISSUER_ANNOTATION) == Some("local");
    match secret.data.as_ref().and_then(|data| data.get("ca.crt")) {
        Some(pem) if is_local => Ok(Trust::from_pem(&String::from_utf8_lossy(&pem.0))?),
        _ => Ok(Trust::System),
    }
}

pub(super) fn newest_order(events: &[Event], host: &str) -> Option<Obstacle> {
    let secret = secret_name(host);
    let text = |event: &Event| {
        issuance::event_text(&secret, event.reason.or_empty(), event.message.or_empty())
            .map(str::to_owned)
    };
    let event = typed::newest(events, |it| text(it).is_some())?;
    let stage = if typed::is_warning(event) { Stage::NotIssued } else { Stage::Issuing };
    Some(stage.with(text(event)?))
}

/// The port at which the proxy on the nodes serves HTTPS. If that is not the default port, the
/// message of the node's condition ends with words such as `Ingresses use port 8080 for HTTP and
/// 8443 for HTTPS`.
pub(super) fn https_port(nodes: &[Node]) -> Result<u16, String> {
    let conditions = nodes.iter().filter_map(|it| typed::node_condition(it, NODE_CONDITION));
    let Some(condition) = conditions.max_by_key(|it| it.status == "True") else {
        return Err("no node runs the proxy yet".to_owned());
    };
    let message = condition.message.or_empty();
    if condition.status != "True" {
        return Err(message.to_owned());
    }
    let moved = message.strip_suffix(" for HTTPS").and_then(|it| it.rsplit(' ').next());
    Ok(moved.and_then(|port| port.parse().ok()).unwrap_or(HTTPS_PORT))
}

/// Returns the URL of a route if a pod answers there, or the proxy with the expected redirect or
/// maintenance page.
pub(super) async fn try_route(
    network: &impl Network,
    route: &Route,
    status: &Status,
) -> Result<String, Obstacle> {
    let Route { name, path, .. } = route;
    let refusal = status.order.as_ref().filter(|it| it.stage == Stage::NotIssued);
    let refusal = refusal.map(|it| format!(". The issuer reports: {}", it.text));
    let refusal = refusal.unwrap_or_default();
    let at = match &status.listener {
        Some(Ok(address)) => Some(*address),
        Some(Err(reason)) => {
            return Err(Stage::NotServed.with(format!("{name} is not served: {reason}")));
        }
        None => {
            let checked = check_dns(network, route, &status.addresses).await;
            checked.map_err(|it| it.stage.with(format!("{}{refusal}", it.text)))?;
            None
        }
    };
    let Some(trust) = &status.trust else {
        return Err(match &status.order {
            Some(Obstacle { stage, text }) => {
                stage.with(format!("{name} has no certificate yet: {text}"))
            }
            None => Stage::Issuing.with(format!("{name} waits for its certificate")),
        });
    };
    let port = at.map(|it| it.port()).filter(|port| *port != HTTPS_PORT);
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    let url = format!("https://{name}{port}{path}");
    let cause = match network.get(&url, at, trust).await {
        Ok(reply)
            if status.is_under_maintenance && reply.status == StatusCode::SERVICE_UNAVAILABLE =>
        {
            return Ok(url);
        }
        // An agent of an earlier release lacks the maintenance page, and sends this instead.
        Ok(reply) if status.is_under_maintenance && reply.text == PROXY_NO_BACKEND => {
            return Ok(url);
        }
        Ok(reply) if route.redirect.is_some() && reply.text != PROXY_REDIRECT => {
            format!("answers with {} instead of a redirect", reply.status)
        }
        Ok(Reply { status, text }) if status.is_server_error() || text == PROXY_NOT_FOUND => {
            format!("answers with {status}: {text:?}")
        }
        Ok(_) => return Ok(url),
        Err(error) => format!("does not answer: {error:#}"),
    };
    Err(Stage::Request.with(format!("{url} {cause}{refusal}")))
}

/// Checks that a name leads to the cluster. That is the case if the name resolves to an address of
/// the cluster, or if a request to the name reaches the cluster's proxy, for example through NAT or
/// a load balancer. A valid certificate is no proof, because it could come from the site's previous
/// server.
async fn check_dns(
    network: &impl Network,
    Route { name, path, .. }: &Route,
    addresses: &[IpAddr],
) -> Result<(), Obstacle> {
    let resolved = BTreeSet::from_iter(network.resolve(name).await);
    if addresses.iter().any(|it| resolved.contains(it)) {
        return Ok(());
    }
    let reply = network.get(&format!("http://{name}{path}"), None, &Trust::System).await;
    if reply
        .is_ok_and(|it| it.status == StatusCode::PERMANENT_REDIRECT && it.text == PROXY_REDIRECT)
    {
        return Ok(());
    }
    if addresses.is_empty() {
        return Err(Stage::NotServed.with(format!("no node serves {name} yet")));
    }
    let problem = if resolved.is_empty() {
        "does not resolve".to_owned()
    } else {
        format!("resolves to {}, which does not lead to this cluster", list(&resolved))
    };
    Err(Stage::Dns.with(format!(
        "{name} {problem}. Point the name at {}, or at a public address that forwards the ports \
         80 and 443 there",
        list(addresses)
    )))
}

fn list<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> String {
    Vec::from_iter(addresses.into_iter().map(IpAddr::to_string)).join(", ")
}
