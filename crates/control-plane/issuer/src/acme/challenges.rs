//! Hands challenges to the proxies through a ConfigMap, and waits until they answer them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::header::HOST;
use http::{HeaderMap, Method};
use kontiki_outbound::{Proxies, Trust, direct, read_body};
use kontiki_routes::challenges::{CONFIG_MAP, Challenge};
use kontiki_state::Object;
use url::Url;

use crate::{Context, Error};

/// How long the proxies may take to answer a challenge. After this time, the ACME server is asked
/// to validate anyway, because a replica often cannot reach the cluster's public addresses.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const MAX_PROBED_ADDRESSES: usize = 16;
const MAX_PROBE_BYTES: usize = 1024;

pub async fn publish(context: &Context, challenges: &[Challenge]) -> Result<(), Error> {
    let entries = || challenges.iter().map(Challenge::to_entry);
    context.edit_config_map(CONFIG_MAP, |data| data.extend(entries())).await
}

/// Removes the challenges that satisfy a condition, and all malformed entries.
pub async fn withdraw(
    context: &Context,
    is_over: impl Fn(&Challenge) -> bool,
) -> Result<(), Error> {
    let is_kept = |text: &str| Challenge::from_entry(text).is_some_and(|it| !is_over(&it));
    context.edit_config_map(CONFIG_MAP, |data| data.retain(|_, text| is_kept(text))).await
}

/// Waits until the addresses of the Ingresses and Gateways in `owners` answer the challenges, so
/// that a slow node does not cause a failed validation. Probing one challenge is enough, because
/// all of them are published in one write.
pub async fn await_propagation(
    context: &Context,
    challenges: &[Challenge],
    owners: &[Arc<Object>],
) {
    let Some(challenge) = challenges.first() else {
        return;
    };
    let probing = async {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let probed = addresses(context, owners).into_iter().take(MAX_PROBED_ADDRESSES);
            let answers = join_all(probed.map(|ip| is_answered(context, ip, challenge))).await;
            if !answers.is_empty() && !answers.contains(&false) {
                return;
            }
        }
    };
    if tokio::time::timeout(PROPAGATION_TIMEOUT, probing).await.is_err() {
        tracing::info!(
            host = challenge.host,
            "this replica cannot fetch the ACME challenge from the nodes. The ACME server is \
             asked to validate the host anyway."
        );
    }
}

/// The addresses in the current status of each Ingress and Gateway in `owners`.
pub(super) fn addresses(context: &Context, owners: &[Arc<Object>]) -> BTreeSet<IpAddr> {
    let snapshot = context.cluster.snapshot();
    let mut found = BTreeSet::new();
    for owner in owners.iter().filter_map(|owner| snapshot.get(&owner.key)) {
        let object = owner.value();
        for (list, field) in
            [("/status/loadBalancer/ingress", "ip"), ("/status/addresses", "value")]
        {
            let entries = object.pointer(list).and_then(|it| it.as_array()).into_iter().flatten();
            found.extend(entries.filter_map(|entry| entry[field].as_str()?.parse::<IpAddr>().ok()));
        }
    }
    found
}

/// Whether an address gives the right response. No proxy is used, and no redirect followed.
pub(super) async fn is_answered(context: &Context, ip: IpAddr, challenge: &Challenge) -> bool {
    let response = answer(SocketAddr::new(ip, context.network.http_port), challenge).await;
    response.is_some_and(|it| it == challenge.response)
}

async fn answer(address: SocketAddr, challenge: &Challenge) -> Option<Bytes> {
    let url = Url::parse(&format!("http://{address}{}", challenge.path())).ok()?;
    let headers = HeaderMap::from_iter([(HOST, challenge.host.parse().ok()?)]);
    let no_proxies = Proxies::default();
    let sending =
        direct::send(Method::GET, &url, &Trust::System, &no_proxies, headers, Bytes::new());
    read_body(sending.await.ok()?.into_body(), MAX_PROBE_BYTES).await.ok()
}
