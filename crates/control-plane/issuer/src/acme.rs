//! Places one order at an ACME server (RFC 8555), and validates its hosts by HTTP-01.

pub mod challenges;
pub mod renewal_info;
pub mod self_check;
mod transport;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType,
    Identifier, NewOrder, OrderStatus, Problem, RetryPolicy,
};
use kontiki_outbound::{Proxies, Trust, env_var};
use kontiki_routes::HTTP_PORT;
use kontiki_routes::challenges::Challenge;
use kontiki_settings::ClusterSettings;
use kontiki_state::Object;
use rcgen::KeyPair;

use self::transport::Transport;
use crate::cluster::Data;
use crate::ledger::{Ledger, Order};
use crate::secret::Issued;
use crate::{Context, Error, digest};

const ORDER_TIMEOUT: Duration = Duration::from_secs(600);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.3).timeout(Duration::from_secs(120));
/// How often the certificate of a finalized order is asked for, as it already counts as issued.
const MAX_DOWNLOADS: usize = 3;
/// The number of characters of a server's text that a message repeats.
const MAX_QUOTED_CHARS: usize = 600;
const REJECTED_IDENTIFIER: &str = "urn:ietf:params:acme:error:rejectedIdentifier";

pub struct Network {
    pub proxies: Proxies,
    /// The port on which challenges are answered.
    pub http_port: u16,
    /// Returns the addresses of a host.
    pub resolve: Box<dyn Fn(String) -> BoxFuture<'static, Vec<IpAddr>> + Send + Sync>,
    /// How long the self-check waits for the hosts.
    pub self_check_timeout: Duration,
}

impl Network {
    pub fn system() -> Self {
        Self {
            proxies: Proxies::new(env_var),
            http_port: HTTP_PORT,
            resolve: Box::new(|host| Box::pin(self_check::resolve(host))),
            self_check_timeout: self_check::TIMEOUT,
        }
    }
}

fn transport(context: &Context, settings: &ClusterSettings) -> Result<Transport, Error> {
    let trust = match &settings.acme_ca_bundle {
        Some(pem) => Trust::system_and(pem).map_err(Error::Bundle)?,
        None => Trust::System,
    };
    let clock = Arc::clone(&context.cluster.clock);
    Ok(Transport::new(trust, context.network.proxies.clone(), clock))
}

/// Obtains a certificate, and enters the order and its outcome in the ledger. `owners` are the
/// objects at whose addresses the challenges are answered. `replaces` names the certificate that
/// the same server has issued before.
pub async fn issue(
    context: &Context,
    settings: &ClusterSettings,
    order: &Order,
    replaces: Option<CertificateIdentifier<'static>>,
    owners: &[Arc<Object>],
) -> Result<Issued, Error> {
    let transport = transport(context, settings)?;
    // The order goes ahead whatever the result, because this replica may be unable to reach hosts
    // that the server can. The result decides how long a host waits if its validation fails.
    let unreached = self_check::unreached(context, &order.hosts, owners).await;
    Ledger::update(context, |ledger, now_ms| ledger.begin(order, now_ms)).await?;
    let ordering = async {
        let account = account(context, settings, &order.directory, &transport).await?;
        let placed = place(&account, order, replaces, &transport).await?;
        complete(context, placed, order, owners).await
    };
    let result = tokio::time::timeout(ORDER_TIMEOUT, ordering).await.unwrap_or(Err(Error::Timeout));
    let entered = Ledger::update(context, |ledger, now_ms| match &result {
        Ok(_) => ledger.succeed(order, now_ms),
        Err(error) => ledger.fail(order, error, transport.retry_after(), &unreached, now_ms),
    });
    // Neither failure is a reason to discard a certificate. The order stays entered as failed, and
    // the scheduler removes challenges that are left over.
    let withdrawn = challenges::withdraw(context, |it| order.hosts.contains(&it.host));
    for error in [entered.await.err(), withdrawn.await.err()].into_iter().flatten() {
        tracing::warn!(%error, "failed to record the end of an ACME order");
    }
    result
}

/// Looks up or registers the account. Its key is stored first, so no account is ever lost.
async fn account(
    context: &Context,
    settings: &ClusterSettings,
    directory: &str,
    transport: &Transport,
) -> Result<Account, Error> {
    let name = format!("kontiki-acme-account-{}", digest([directory]));
    let generate = || {
        let key_pem = KeyPair::generate()?.serialize_pem();
        Ok(Data::from([("directory".into(), directory.into()), ("tls.key".into(), key_pem)]))
    };
    let data = context.own_secret(&name, generate).await?;
    let key = data.get("tls.key").and_then(|pem| {
        let der = KeyPair::from_pem(pem).ok()?.serialize_der();
        let key = instant_acme::Key::from_pkcs8_der(der.as_slice().into()).ok()?;
        Some((key, der.try_into().ok()?))
    });
    let cause = "expected a P-256 key in tls.key".to_owned();
    let key = key.ok_or(Error::OwnSecret { name, cause })?;
    let _guard = context.registration.lock().await;
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    let (account, _) = builder.create_from_key(key, directory.to_owned()).await?;
    if let Some(email) = &settings.acme_email {
        account.update_contacts(&[&format!("mailto:{email}")]).await?;
    }
    Ok(account)
}

async fn place(
    account: &Account,
    order: &Order,
    replaces: Option<CertificateIdentifier<'static>>,
    transport: &Transport,
) -> Result<instant_acme::Order, Error> {
    let identifiers: Vec<_> = order.hosts.iter().cloned().map(Identifier::Dns).collect();
    if let Some(replaced) = replaces {
        match account.new_order(&NewOrder::new(&identifiers).replaces(replaced)).await {
            Ok(placed) => return Ok(placed),
            Err(error) if transport.retry_after().is_some() => return Err(error.into()),
            // The server may lack ARI, or count the certificate as replaced or as another's.
            Err(error) => tracing::debug!(%error, "ordering again without `replaces`"),
        }
    }
    account.new_order(&NewOrder::new(&identifiers)).await.map_err(|error| match error {
        instant_acme::Error::Api(problem) => refusal(&problem, &order.hosts),
        other => other.into(),
    })
}

/// The error for a refused order. Hosts that the server names as unacceptable count as failed, so
/// that the others can go on without them.
fn refusal(problem: &Problem, hosts: &BTreeSet<String>) -> Error {
    let is_named = |host: &&String| {
        let mut identifiers = problem.subproblems.iter().filter_map(|it| it.identifier.as_ref());
        // Let's Encrypt only uses subproblems for several hosts, and quotes a single one.
        identifiers.any(|it| matches!(it, Identifier::Dns(name) if name == *host))
            || problem.detail.as_ref().is_some_and(|it| it.contains(&format!("\"{host}\"")))
    };
    let is_rejection = problem.r#type.as_deref() == Some(REJECTED_IDENTIFIER);
    let hosts = Vec::from_iter(hosts.iter().filter(|_| is_rejection).filter(is_named).cloned());
    let detail = describe(problem);
    if hosts.is_empty() { Error::Refused(detail) } else { Error::Validation { hosts, detail } }
}

/// Has the hosts of an order validated, and downloads its certificate.
async fn complete(
    context: &Context,
    mut placed: instant_acme::Order,
    order: &Order,
    owners: &[Arc<Object>],
) -> Result<Issued, Error> {
    if placed.state().authorizations.len() > order.hosts.len() {
        return Err(Error::InvalidResponse("the order has more authorizations than hosts"));
    }
    let pending = pending_challenges(&mut placed, order).await?;
    challenges::publish(context, &pending).await?;
    challenges::await_propagation(context, &pending, owners).await;
    match validate(&mut placed).await {
        Ok(OrderStatus::Ready) => {}
        other => {
            let fallback = other.err().unwrap_or(Error::InvalidResponse("the order is invalid"));
            return Err(failed_validation(&mut placed).await.unwrap_or(fallback));
        }
    }
    let key_pem = placed.finalize().await?;
    let mut downloaded = placed.poll_certificate(&POLLING).await;
    for _ in 1..MAX_DOWNLOADS {
        if downloaded.is_err() {
            downloaded = placed.poll_certificate(&POLLING).await;
        }
    }
    let issued =
        Issued::new(&order.directory, &order.hosts, order.request_digest(), downloaded?, key_pem)?;
    if issued.not_after_ms <= context.cluster.clock.unix_ms() {
        return Err(Error::InvalidResponse("the certificate has expired; check the clocks"));
    }
    Ok(issued)
}

/// The challenges of the hosts that the server has not validated recently.
async fn pending_challenges(
    placed: &mut instant_acme::Order,
    order: &Order,
) -> Result<Vec<Challenge>, Error> {
    let mut pending = Vec::new();
    let mut authorizations = placed.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let offered = authorization.challenge(ChallengeType::Http01);
            let offered = offered.ok_or(Error::InvalidResponse("it does not offer HTTP-01"))?;
            let host = offered.identifier().to_string();
            let challenge = Challenge::new(&host, offered.key_authorization().as_str())
                .filter(|it| it.token() == offered.token && order.hosts.contains(&host));
            pending.push(challenge.ok_or(Error::InvalidResponse("a challenge is malformed"))?);
        }
    }
    Ok(pending)
}

/// Asks the server to validate the hosts, and waits for its verdict.
async fn validate(placed: &mut instant_acme::Order) -> Result<OrderStatus, Error> {
    let mut authorizations = placed.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    Ok(placed.poll_ready(&POLLING).await?)
}

/// The error for the hosts whose validation has failed, if there are any.
async fn failed_validation(placed: &mut instant_acme::Order) -> Option<Error> {
    let mut hosts = Vec::new();
    let mut detail = None;
    let mut authorizations = placed.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else {
            break;
        };
        if let Some(problem) = state.challenges.iter().find_map(|it| it.error.as_ref()) {
            hosts.push(printable(&state.identifier().to_string()));
            detail.get_or_insert_with(|| describe(problem));
        }
    }
    detail.map(|detail| Error::Validation { hosts, detail })
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::Refused(describe(&problem)),
            instant_acme::Error::Timeout(_) => Self::Timeout,
            instant_acme::Error::Json(_) => Self::InvalidResponse("expected ACME's JSON"),
            other => Self::Unreachable(printable(&other.to_string())),
        }
    }
}

fn describe(problem: &Problem) -> String {
    let details = problem.subproblems.iter().map(|it| &it.detail);
    let texts = std::iter::once(&problem.detail).chain(details).chain([&problem.r#type]).flatten();
    printable(&texts.map(String::as_str).collect::<Vec<_>>().join("; "))
}

/// A server's text as one line of printable ASCII. It may quote what any web server has answered.
fn printable(text: &str) -> String {
    let shown = text.chars().take(MAX_QUOTED_CHARS);
    shown.map(|it| if it.is_ascii_graphic() { it } else { ' ' }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hosts_that_the_server_rejects_count_as_failed() {
        let hosts = BTreeSet::from(["a.test", "b.a.test"].map(String::from));
        let rejected = |problem| match refusal(&serde_json::from_value(problem).unwrap(), &hosts) {
            Error::Validation { hosts, .. } => hosts,
            _ => Vec::new(),
        };
        let detail = "Cannot issue for \"b.a.test\"";
        assert_eq!(rejected(json!({"type": REJECTED_IDENTIFIER, "detail": detail})), ["b.a.test"]);
        let parts = json!([{"identifier": {"type": "dns", "value": "a.test"}}]);
        assert_eq!(
            rejected(json!({"type": REJECTED_IDENTIFIER, "subproblems": parts})),
            ["a.test"]
        );
        assert!(rejected(json!({"type": "rateLimited", "detail": detail})).is_empty());
    }
}
