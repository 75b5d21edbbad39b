//! Runs the notifier while this replica is the leader, and marks the findings that are silenced.

mod endpoint;
mod host;
mod records;

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_apiserver::ApiServer;
use kontiki_base::clock::SystemClock;
use kontiki_consensus::Consensus;
use kontiki_findings::Report;
use kontiki_notifier::{Network, Notifier, Reports};
use kontiki_state::Term;
use parking_lot::Mutex;

pub(crate) use self::endpoint::handler;
use self::host::Leader;
use crate::cluster_settings::LiveSettings;

pub(super) struct Notifications(Arc<Shared>);

struct Shared {
    consensus: Consensus,
    api: ApiServer,
    settings: Arc<LiveSettings>,
    /// The notifier of the current term, or `None` on a follower.
    notifier: Mutex<Option<Arc<Notifier>>>,
    /// The names of the checks in the last report.
    checks: Mutex<BTreeSet<String>>,
}

impl Notifications {
    pub(super) fn new(
        consensus: &Consensus,
        api: &ApiServer,
        settings: &Arc<LiveSettings>,
    ) -> Self {
        let shared = Arc::new(Shared {
            consensus: consensus.clone(),
            api: api.clone(),
            settings: settings.clone(),
            notifier: Mutex::default(),
            checks: Mutex::default(),
        });
        endpoint::serve_calls(&shared);
        Self(shared)
    }

    /// Marks the findings that are silenced, and adds the check of the notifications themselves.
    pub(super) fn annotate(&self, report: &mut Report) {
        let Shared { consensus, settings, notifier, checks, .. } = &*self.0;
        let notifier = notifier.lock().clone();
        if let Some(notifier) = notifier {
            notifier.check(&settings.notify().borrow(), report);
        }
        records::silences(&consensus.store().snapshot()).mark(report);
        *checks.lock() = report.checks.iter().map(|it| it.check.as_str().to_owned()).collect();
    }

    /// Runs until it is aborted. A report is `None` while this replica is not the leader.
    pub(super) async fn run(&self, mut reports: Reports) {
        let mut leadership = self.0.consensus.leadership();
        while let Ok(term) = leadership.wait_for(|it| it.is_leader).await.map(|it| it.term) {
            let deposed = async {
                let _ = leadership.wait_for(|it| !it.is_leader || it.term != term).await;
            };
            tokio::select! {
                biased;
                () = deposed => {}
                () = self.lead(term, &mut reports) => return,
            }
            *self.0.notifier.lock() = None;
        }
    }

    /// Returns only if the replica stops.
    async fn lead(&self, term: Term, reports: &mut Reports) {
        let Shared { consensus, api, settings, .. } = &*self.0;
        // A leader has applied all entries of earlier terms, so this is its predecessor's last
        // record.
        let record = records::sent(&consensus.store().snapshot());
        let now_ms = SystemClock::shared().unix_ms();
        let notifier = Arc::new(Notifier::new(record, consensus.cluster_id(), now_ms));
        *self.0.notifier.lock() = Some(notifier.clone());
        // A report may be left from an earlier term.
        reports.mark_unchanged();
        let host = Leader { consensus, api, term };
        let mut configs = settings.notify();
        loop {
            let config = configs.borrow_and_update().clone();
            tokio::select! {
                () = notifier.run(&config, &host, &Network, reports) => return,
                Ok(()) = configs.changed() => {}
            }
        }
    }
}
