//! Wakes the certificate issuer when an object that it reads has changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kontiki_base::resources::{
    CONFIG_MAPS, GATEWAY_CLASSES, GATEWAYS, GRPC_ROUTES, HTTP_ROUTES, INGRESS_CLASSES, INGRESSES,
    LISTENER_SETS, NAMESPACES, ResourceId, SECRETS, TLS_ROUTES,
};
use kontiki_state::{Interest, Key, Revision, Store, Subscription};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::requests::CERT_MANAGER_CERTIFICATES;
use crate::{SYSTEM_NAMESPACE, ledger};

/// Changes within this time are handled together.
pub const DEBOUNCE: Duration = Duration::from_millis(250);
/// A pass reads all requests. With thousands of them, the next pass for a change waits this many
/// times as long as the last one took, up to `MAX_DEBOUNCE`. Changes then take at most a fiftieth
/// of a CPU, however frequent they are.
const DEBOUNCE_FACTOR: u32 = 49;
const MAX_DEBOUNCE: Duration = Duration::from_secs(5);

/// The changes of the store that concern the issuer.
pub struct Changes {
    store: Store,
    any: Arc<Notify>,
    /// Set when a change may affect which certificates are requested, for example a change of an
    /// Ingress or of the cluster settings.
    pub in_requests: Arc<AtomicBool>,
    _subscriptions: Vec<Subscription>,
}

impl Changes {
    pub fn subscribe(store: &Store) -> Self {
        let any = Arc::new(Notify::new());
        let in_requests = Arc::new(AtomicBool::new(true));
        let config_map = |name: &str| Interest {
            namespace: Some(SYSTEM_NAMESPACE.into()),
            name: Some(name.into()),
            ..Interest::resource(CONFIG_MAPS)
        };
        let inputs = [
            INGRESSES,
            INGRESS_CLASSES,
            GATEWAYS,
            GATEWAY_CLASSES,
            LISTENER_SETS,
            HTTP_ROUTES,
            GRPC_ROUTES,
            TLS_ROUTES,
            NAMESPACES,
        ]
        .map(Interest::resource)
        .into_iter()
        .chain([
            Interest::resource(ResourceId::new(CERT_MANAGER_CERTIFICATES)),
            config_map(kontiki_settings::NAME),
        ]);
        let others = [Interest::resource(SECRETS), config_map(ledger::NAME)];
        let subscribe = |(interest, is_input): (Interest, bool)| {
            let any = Arc::clone(&any);
            let in_requests = Arc::clone(&in_requests);
            let wake = move || {
                in_requests.fetch_or(is_input, Ordering::SeqCst);
                any.notify_one();
            };
            store.subscribe(&interest, Arc::new(wake))
        };
        let interests = inputs.map(|it| (it, true)).chain(others.map(|it| (it, false)));
        let _subscriptions = interests.map(subscribe).collect();
        Self { store: store.clone(), any, in_requests, _subscriptions }
    }

    /// Waits for a relevant change after `revision`: a change of the certificate requests, of a
    /// requested Secret, or of one of the issuer's own objects. Changes of other Secrets are
    /// ignored, because each wake-up costs a pass over all requests.
    /// `last_pass` is the duration of the previous one.
    pub async fn after(
        &self,
        revision: Revision,
        last_pass: Duration,
        is_requested: impl Fn(&Key) -> bool,
    ) {
        let debounce = last_pass.saturating_mul(DEBOUNCE_FACTOR).clamp(DEBOUNCE, MAX_DEBOUNCE);
        let is_input = |key: &Key| &*key.namespace == SYSTEM_NAMESPACE || is_requested(key);
        let mut cursors = [(SECRETS, revision), (CONFIG_MAPS, revision)];
        loop {
            self.any.notified().await;
            sleep(debounce).await;
            if self.in_requests.load(Ordering::SeqCst) {
                return;
            }
            for (resource, cursor) in &mut cursors {
                match self.store.events_since(resource, *cursor, usize::MAX) {
                    Ok(events) if !events.iter().any(|it| is_input(&it.object.key)) => {
                        *cursor = events.last().map_or(*cursor, |last| last.revision);
                    }
                    _ => return,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_state::{Command, Header, Op, Proposal};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn changes_wait_longer_after_a_slow_pass() {
        let changes = Changes::subscribe(&Store::default());
        let ms = Duration::from_millis;
        for (last_pass, expected) in [(ms(1), DEBOUNCE), (ms(20), ms(980)), (ms(900), MAX_DEBOUNCE)]
        {
            let start = tokio::time::Instant::now();
            changes.any.notify_one();
            changes.after(0, last_pass, |_| false).await;
            assert_eq!(start.elapsed(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unrelated_secret_does_not_wake_the_issuer() {
        let store = Store::default();
        let changes = Changes::subscribe(&store);
        changes.in_requests.store(false, Ordering::SeqCst);
        for (index, key, wakes) in [
            (1, Key::new(SECRETS, "shop", "tls"), true),
            (2, Key::new(SECRETS, "shop", "password"), false),
            (3, Key::new(CONFIG_MAPS, SYSTEM_NAMESPACE, ledger::NAME), true),
            (4, Key::new(INGRESSES, "shop", "web"), true),
        ] {
            let changed =
                changes.after(store.revision(), Duration::ZERO, |key| &*key.name == "tls");
            let create = Op::Create { key, header: Header::default(), bytes: "{}".into() };
            store.apply(
                index,
                1,
                &Command::Batch { proposals: vec![Proposal::batch(vec![create])] },
            );
            assert_eq!(
                tokio::time::timeout(10 * DEBOUNCE, changed).await.is_ok(),
                wakes,
                "{index}"
            );
        }
    }
}
