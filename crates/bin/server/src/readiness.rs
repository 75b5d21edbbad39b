//! The checks of `/readyz`: a replica is ready if it can serve requests, which requires a leader
//! with a quorum.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::{self, ResourceId};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_consensus::{Consensus, Contact};
use kontiki_rest::health::{Check, CheckFn, sync_check};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

/// The maximum wait for the quorum. It must be shorter than the timeouts of typical clients.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

/// Objects that must exist before a new cluster is ready: upstream's name for the check, the
/// resource, and the object's name.
const BOOTSTRAP_OBJECTS: [(&str, &ResourceId, &str); 2] = [
    ("poststarthook/start-system-namespaces-controller", resources::NAMESPACES, "default"),
    ("poststarthook/rbac/bootstrap-roles", resources::CLUSTER_ROLE_BINDINGS, "cluster-admin"),
];

/// The replica is ready when it has caught up with a quorum and the initial objects of the cluster
/// exist. It is alive as long as it responds.
pub fn checks(consensus: &Consensus, contact: watch::Receiver<Contact>) -> Vec<Check> {
    let mut checks =
        vec![Check { name: "consensus", live: false, run: quorum(consensus.clone(), contact) }];
    checks.extend(BOOTSTRAP_OBJECTS.map(|(name, resource, object)| {
        let store = consensus.store().clone();
        let exists = move || match store.snapshot().find(resource, "", object) {
            Some(_) => Ok(()),
            None => Err(format!("{resource} \"{object}\" has not been created yet")),
        };
        Check { name, live: false, run: sync_check(exists) }
    }));
    checks
}

/// Tells the listeners when the replica has been without a leader for so long that its clients
/// should go elsewhere.
pub fn unavailable(mut contact: watch::Receiver<Contact>) -> watch::Receiver<bool> {
    let (unavailable, receiver) = watch::channel(false);
    spawn(TaskKind::Housekeeping, async move {
        loop {
            unavailable.send_replace(*contact.borrow_and_update() == Contact::Lost);
            if contact.changed().await.is_err() {
                return;
            }
        }
    });
    receiver
}

/// The check that a quorum is reachable. Concurrent requests share one read barrier, because anyone
/// can call `/readyz`.
fn quorum(consensus: Consensus, contact: watch::Receiver<Contact>) -> CheckFn {
    let last = Arc::new(Mutex::new((Instant::now(), Ok(()))));
    Arc::new(move || {
        let consensus = consensus.clone();
        let last = Arc::clone(&last);
        let is_lost = *contact.borrow() == Contact::Lost;
        Box::pin(async move {
            if is_lost {
                return Err("no contact with a leader".to_owned());
            }
            let requested_at = Instant::now();
            let mut last = last.lock().await;
            if last.0 <= requested_at {
                let read = timeout(QUORUM_WAIT, consensus.read_barrier()).await;
                let outcome = match read {
                    Ok(read) => read.map_err(|error| error.to_string()),
                    Err(_) => Err("no quorum responded in time".to_owned()),
                };
                *last = (Instant::now(), outcome);
            }
            last.1.clone()
        })
    })
}
