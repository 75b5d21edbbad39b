//! Holds a project's lock in the cluster, so that only one command changes the project at a time.
//!
//! The lock is renewed in the background, and once more before each write. A command that was
//! suspended for a while, such as on a laptop that slept, therefore learns that it has lost the
//! lock before it changes anything else.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::future::BoxFuture;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::retry::Policy;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::api::Transport;
use kontiki_client::https::Response;
use kontiki_client::objects::ObjectClient;
use kontiki_io::signal::shutdown_signal;
use kontiki_releases::{Holder, Progress, Reply, Request, Step};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::Report;
use super::journal::written_object;
use super::records::Project;
use super::retry::{Headers, Retrying};

/// The default time for which a command waits for another one's lock.
pub const LOCK_TIMEOUT_SECONDS: u64 = 1800;
/// Several renewals in a row may fail before the lease runs out.
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
const WAIT_INTERVAL: Duration = Duration::from_millis(500);
/// The steps of the lock itself are retried for at least this long, which outlasts an election.
const MIN_PATIENCE: Duration = Duration::from_secs(15);
/// A lock that cannot be freed within this time is left to expire.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The error of a command that SIGINT or SIGTERM has ended.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub struct Interrupted;

pub struct LockOptions<'a> {
    /// The command as others see it while they wait, such as `compose up`.
    pub command: &'a str,
    /// How long to wait if another command has the lock.
    pub timeout: Duration,
    /// For how long a request is retried while the API server is unavailable.
    pub patience: Duration,
}

/// A project's lock. If the cluster does not offer locks to this user, it is a stand-in with which
/// every write is allowed.
pub struct Lock {
    pub(super) shared: Arc<Shared>,
    renewing: Option<JoinHandle<()>>,
}

pub(super) struct Shared {
    api: Arc<dyn Transport>,
    pub project: Project,
    token: String,
    pub patience: Duration,
    /// Why there is no real lock, if there is none.
    pub unavailable: Option<String>,
    /// Whether the cluster holds the lock in place of a command.
    pub is_adopted: bool,
    /// Set once a release has begun that the cluster would take over.
    pub is_supervised: AtomicBool,
    /// The position of each object in the contents of the running release, by path.
    pub positions: OnceLock<BTreeMap<String, u32>>,
    /// Set once the cluster has answered that the lock is no longer ours.
    pub is_lost: watch::Sender<bool>,
    /// Set once there is nothing left to unlock.
    pub is_free: AtomicBool,
    /// Set while a release reacts to signals itself, by rolling back.
    pub defers_signals: AtomicBool,
}

impl Lock {
    /// Takes the lock. While another command has it, says who that is, and waits.
    pub async fn acquire(
        api: Arc<dyn Transport>,
        project: Project,
        options: &LockOptions<'_>,
        report: Report<'_>,
    ) -> Result<Self> {
        let mut shared = Shared::new(api, project, SystemRandom.uuid(), options.patience);
        let step = Step::Lock { command: options.command.to_owned() };
        let mut last = String::new();
        let mut attempts = Policy::within(options.timeout, WAIT_INTERVAL).start();
        while attempts.next().await {
            let response = shared.post(&shared.patient(), step.clone()).await?;
            if let Some(reason) = why_unavailable(&response) {
                shared.unavailable = Some(reason);
                return Ok(Self { shared: Arc::new(shared), renewing: None });
            }
            let Some(holder) = decode(&response)?.holder else {
                return Ok(Self::start(shared));
            };
            let description = describe(&shared.project, &holder);
            if description != last && !options.timeout.is_zero() {
                report(&format!("Waiting, because {description}"));
            }
            last = description;
        }
        bail!("{last}. Nothing was changed. Try again later, or pass a longer --lock-timeout.")
    }

    /// Goes on holding a lock that the cluster has given the token `token`.
    pub(super) fn adopt(
        api: Arc<dyn Transport>,
        project: Project,
        token: String,
        patience: Duration,
    ) -> Self {
        Self::start(Shared { is_adopted: true, ..Shared::new(api, project, token, patience) })
    }

    fn start(shared: Shared) -> Self {
        let shared = Arc::new(shared);
        let renewed = shared.clone();
        let renewing = spawn(TaskKind::Command, async move {
            while !*renewed.is_lost.borrow() {
                sleep(RENEW_INTERVAL).await;
                // A failed renewal needs no handling, because the next one follows soon.
                let _ = timeout(RENEW_INTERVAL, renewed.renew(Progress::default())).await;
            }
        });
        Self { shared, renewing: Some(renewing) }
    }

    pub fn project(&self) -> &Project {
        &self.shared.project
    }

    /// Whether a release has begun that the cluster would end if this command disappeared.
    pub fn has_supervised_release(&self) -> bool {
        self.shared.is_supervised.load(Ordering::Relaxed)
    }

    /// Why the cluster neither locks the project nor records its releases, if that is the case.
    pub fn unavailable(&self) -> Option<&str> {
        self.shared.unavailable.as_deref()
    }

    /// A transport whose writes fail once the lock is lost.
    pub(super) fn guarded(&self) -> Retrying {
        Retrying::with_patience(Arc::new(Guarded(self.shared.clone())), self.shared.patience)
    }

    /// A client whose writes fail once the lock is lost.
    pub async fn client(&self) -> Result<ObjectClient> {
        ObjectClient::discover(Box::new(self.guarded()), self.project().namespace.clone()).await
    }

    /// Runs `work`, and then frees the lock.
    pub async fn hold<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = work.await;
        self.shared.unlock().await;
        result
    }

    /// Like [`Self::hold`], but SIGINT and SIGTERM end `work` with the error [`Interrupted`]. From
    /// this call on, these signals no longer end the process.
    pub async fn hold_until_signal<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let signal = shutdown_signal()?;
        let interruptible = async {
            tokio::pin!(work);
            tokio::select! {
                result = &mut work => return result,
                () = signal => {}
            }
            if self.shared.defers_signals.load(Ordering::Relaxed) {
                return work.await;
            }
            Err(Interrupted.into())
        };
        self.hold(interruptible).await
    }

    /// Deletes the records of all releases of the project, and frees the lock.
    pub async fn forget(&self) -> Result<()> {
        if self.unavailable().is_none() {
            self.shared.send(Step::Forget).await.context("failed to delete the releases")?;
            self.shared.is_free.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let Some(renewing) = self.renewing.take() else { return };
        renewing.abort();
        if !self.shared.is_free.load(Ordering::Relaxed) {
            let shared = self.shared.clone();
            spawn(TaskKind::Command, async move { shared.unlock().await });
        }
    }
}

impl Shared {
    fn new(api: Arc<dyn Transport>, project: Project, token: String, patience: Duration) -> Self {
        Self {
            api,
            project,
            token,
            patience,
            unavailable: None,
            is_adopted: false,
            is_supervised: AtomicBool::new(false),
            positions: OnceLock::new(),
            is_lost: watch::Sender::new(false),
            is_free: AtomicBool::new(false),
            defers_signals: AtomicBool::new(false),
        }
    }

    fn patient(&self) -> Retrying {
        Retrying::with_patience(self.api.clone(), self.patience.max(MIN_PATIENCE))
    }

    async fn post(&self, api: &dyn Transport, step: Step) -> Result<Response> {
        let body = json!(Request { token: self.token.clone(), step }).to_string();
        let response = api.request("POST", &self.project.path(), &[], body.into()).await?;
        if response.code == 410 && !self.is_free.load(Ordering::Relaxed) {
            self.is_lost.send_replace(true);
        }
        Ok(response)
    }

    /// Sends a step, and retries it during an outage.
    pub async fn send(&self, step: Step) -> Result<Reply> {
        decode(&self.post(&self.patient(), step).await?)
    }

    async fn renew(&self, progress: Progress) -> Result<Response> {
        self.post(&*self.api, Step::Renew(progress)).await
    }

    async fn unlock(&self) {
        if self.unavailable.is_none() && !self.is_free.swap(true, Ordering::Relaxed) {
            // If this fails, the cluster frees the lock when its lease runs out.
            let _ = timeout(UNLOCK_TIMEOUT, self.send(Step::Unlock)).await;
        }
    }
}

/// Renews the lock before each write, and tells the cluster which object the write is for.
struct Guarded(Arc<Shared>);

impl Transport for Guarded {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: Headers<'a>,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Response>> {
        let lock = &self.0;
        Box::pin(async move {
            let is_locked = lock.unavailable.is_none() && !lock.is_free.load(Ordering::Relaxed);
            if is_locked && method != "GET" && !path.contains("dryRun=") {
                let object = written_object(method, path, &body);
                let position = object.and_then(|it| lock.positions.get()?.get(&it).copied());
                let written = position.into_iter().collect();
                let response = lock.renew(Progress { written, ..Progress::default() }).await?;
                if response.check().is_err() {
                    return Ok(response);
                }
            }
            lock.api.request(method, path, headers, body).await
        })
    }
}

fn decode(response: &Response) -> Result<Reply> {
    serde_json::from_value(response.json()?).context("invalid reply about the project's lock")
}

fn why_unavailable(response: &Response) -> Option<String> {
    const OLDER: &str = "the cluster keeps no releases, because it is too old or is not Kontiki";
    let message = format!("{:#}", response.check().err()?);
    match response.code {
        404 | 405 => Some(OLDER.to_owned()),
        // A server that does not know the path names it in its refusal.
        403 if message.contains(kontiki_releases::PATH) => Some(OLDER.to_owned()),
        403 => Some(message),
        _ => None,
    }
}

fn describe(project: &Project, holder: &Holder) -> String {
    let Holder { author, command, since, .. } = holder;
    let name = &project.name;
    match holder.number {
        Some(number) if holder.is_cluster => format!(
            "the cluster is ending release {number} of project {name}, which {author} started at \
             {since} and did not finish"
        ),
        _ => format!("{author} has held the lock of project {name} since {since}, for `{command}`"),
    }
}
