//! Counts the streams of one HTTP/2 connection against the quota of the listening port.
//!
//! Each stream counts against the namespace of its own route, because a load balancer's connection
//! carries the requests of many namespaces.

use std::sync::Arc;

use kontiki_base::fair_quota::Share;
use parking_lot::Mutex;

/// This many streams of each connection are not counted, and are served even if the quota is used
/// up.
const FREE_STREAMS: u64 = 7;
/// Further streams are reserved in batches of this size, so that most streams do not take the
/// quota's lock.
const STREAMS_PER_STEP: u64 = 8;

/// The streams of one connection. The lock is uncontended, because only the connection's own task
/// takes it.
#[derive(Debug)]
pub struct StreamQuota(Mutex<Usage>);

#[derive(Debug)]
struct Usage {
    /// A share of the quota that reserves nothing and only identifies the connection's client. It
    /// is the template for the share of each namespace.
    client: Share,
    n_free: u64,
    counted: Vec<Counted>,
}

/// The counted streams of one namespace.
#[derive(Debug)]
struct Counted {
    namespace: Arc<str>,
    n_streams: u64,
    share: Share,
}

/// Whether a request's stream counts against the quota.
#[derive(Default)]
pub enum StreamAdmission {
    /// The request does not use HTTP/2, or has been answered without a route.
    #[default]
    Uncounted,
    Admitted(StreamPermit),
    Refused,
}

/// Represents one admitted stream. Dropping the permit releases the stream's place in the quota.
pub struct StreamPermit {
    quota: Arc<StreamQuota>,
    /// `None` for one of the free streams.
    namespace: Option<Arc<str>>,
}

impl StreamQuota {
    pub(super) fn new(client: Share) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Usage { client, n_free: 0, counted: Vec::new() })))
    }

    /// Counts a new stream. Returns `None` if the namespace or the client has used up its share.
    pub fn acquire(self: &Arc<Self>, namespace: &str) -> Option<StreamPermit> {
        let mut usage = self.0.lock();
        let namespace = if usage.n_free < FREE_STREAMS {
            usage.n_free += 1;
            None
        } else {
            Some(usage.add(namespace)?)
        };
        Some(StreamPermit { quota: Arc::clone(self), namespace })
    }
}

impl Usage {
    fn add(&mut self, namespace: &str) -> Option<Arc<str>> {
        if let Some(counted) = self.counted.iter_mut().find(|it| *it.namespace == *namespace) {
            return counted.resize(counted.n_streams + 1).then(|| Arc::clone(&counted.namespace));
        }
        let namespace = Arc::<str>::from(namespace);
        let share = self.client.sibling().of_shared(Arc::clone(&namespace));
        let mut counted = Counted { namespace: Arc::clone(&namespace), n_streams: 0, share };
        counted.resize(1).then(|| {
            self.counted.push(counted);
            namespace
        })
    }

    fn remove(&mut self, namespace: &str) {
        self.counted.retain_mut(|counted| {
            if *counted.namespace == *namespace {
                counted.resize(counted.n_streams - 1);
            }
            counted.n_streams > 0
        });
    }
}

impl Counted {
    /// Sets the number of streams, and returns whether the quota allows it. Shrinking always
    /// succeeds.
    fn resize(&mut self, n_streams: u64) -> bool {
        let is_allowed = self.share.resize(n_streams.next_multiple_of(STREAMS_PER_STEP)).is_ok();
        if is_allowed {
            self.n_streams = n_streams;
        }
        is_allowed
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut usage = self.quota.0.lock();
        match &self.namespace {
            Some(namespace) => usage.remove(namespace),
            None => usage.n_free -= 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::fair_quota::Quota;

    use super::*;

    #[test]
    fn streams_that_end_return_their_share() {
        let port = Quota::new(1024);
        let quota = StreamQuota::new(port.share(None));
        let open = |namespace, n_streams| -> Vec<StreamPermit> {
            (0..n_streams).map(|_| quota.acquire(namespace).unwrap()).collect()
        };
        let red = open("red", FREE_STREAMS + 9);
        let blue = open("blue", 1);
        assert_eq!(port.used(), 16 + 8);
        drop(red);
        let _free = open("red", FREE_STREAMS);
        assert_eq!(port.used(), 8);
        drop(blue);
        assert_eq!(port.used(), 0);
    }
}
