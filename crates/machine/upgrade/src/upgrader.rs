//! Answers the requests of an upgrade, and restarts the process when one of them asks for it.

mod files;
mod rehearsal;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_handover::Sockets;
use kontiki_proto::cluster::process_request::Action;
use kontiki_proto::cluster::{BeginTrial, ProcessRequest, ProcessResponse, ProcessStatus};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use self::files::Files;
use crate::MAX_TRIAL_S;
use crate::binary::{Build, Digest};
use crate::error::Error;
use crate::launch::{Role, own_binary};
use crate::record::{Record, Trial};
use crate::supervisor::StopSignals;

/// How long the process keeps serving after a request to restart, so that the response gets out.
const RESPONSE_DELAY: Duration = Duration::from_millis(100);
/// How long the process may take to stop for a restart. Restarting after this time-out is safe,
/// because all files survive a crash.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);
/// How often the installed binary is checked for a downgrade. The check at shutdown does not run if
/// the machine loses power.
const DOWNGRADE_CHECK_PERIOD: Duration = Duration::from_secs(60);
const MAX_TRIAL_ID_BYTES: usize = 64;

static CURRENT: OnceLock<Arc<Upgrader>> = OnceLock::new();

/// Upgrades this process.
pub struct Upgrader {
    build: Build,
    is_enabled: bool,
    is_on_trial: bool,
    start_id: String,
    /// Held during each request.
    files: Arc<Mutex<Files>>,
    is_restarting: watch::Sender<bool>,
}

impl Upgrader {
    pub fn new(data_dir: &Path, build: Build, is_enabled: bool) -> Result<Self, Error> {
        let is_on_trial = Role::of_this_process() == Some(Role::Trial);
        Ok(Self::with_files(Files::new(data_dir)?, build, is_enabled, is_on_trial))
    }

    fn with_files(files: Files, build: Build, is_enabled: bool, is_on_trial: bool) -> Self {
        Self {
            build,
            is_enabled,
            is_on_trial,
            start_id: SystemRandom.uuid(),
            files: Arc::new(Mutex::new(files)),
            is_restarting: watch::Sender::new(false),
        }
    }

    /// The upgrader whose [`run`](Self::run) has been called. There is none if a replica is
    /// embedded in another program.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.get().cloned()
    }

    /// Runs `work`, which must end on SIGTERM. If an upgrade ends it, the process becomes the next
    /// binary.
    pub async fn run<E: From<Error>>(
        self,
        work: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let upgrader = CURRENT.get_or_init(|| Arc::new(self));
        let mut work = pin!(work);
        let mut is_restarting = upgrader.is_restarting.subscribe();
        let restart = async {
            let _ = is_restarting.wait_for(|it| *it).await;
            let mut signals = StopSignals::new()?;
            let is_stopping = timeout(RESPONSE_DELAY, signals.next()).await.is_ok();
            Ok::<_, Error>((signals, is_stopping))
        };
        let (mut signals, is_stopping) = tokio::select! {
            restart = restart => restart?,
            never = upgrader.watch_installed() => match never {},
            result = &mut work => {
                upgrader.prevent_downgrade(None).await;
                // The supervisor holds the sockets, and the previous binary continues with them.
                if upgrader.is_on_trial {
                    kontiki_handover::drain().await;
                }
                return result;
            }
        };
        if is_stopping {
            return work.await;
        }
        let sockets = Sockets::hold();
        kill(Pid::this(), Signal::SIGTERM).map_err(|errno| Error::Restart(errno.into()))?;
        signals.next().await;
        tokio::select! {
            _ = &mut work => {}
            () = sleep(STOP_TIMEOUT) => tracing::warn!("this process is slow to stop, and restarts \
                 anyway"),
        }
        kontiki_handover::drain().await;
        // After a confirmed trial, the supervisor takes the next step. A second signal comes from
        // outside, and asks the process to stop.
        if upgrader.is_on_trial || signals.has_arrived().await {
            std::process::exit(0);
        }
        let mut supervisor = Role::Supervisor.command(&own_binary());
        match sockets.export() {
            Ok(environment) => {
                supervisor.envs(environment);
            }
            Err(error) => {
                tracing::warn!(%error, "the node's ports will be closed during the restart")
            }
        }
        Err(Error::Restart(supervisor.exec()).into())
    }

    async fn watch_installed(self: &Arc<Self>) -> Infallible {
        let mut seen = None;
        loop {
            sleep(DOWNGRADE_CHECK_PERIOD).await;
            seen = self.prevent_downgrade(seen).await;
        }
    }

    /// Runs [`Files::prevent_downgrade`], logs its outcome, and returns the updated `seen`.
    async fn prevent_downgrade(self: &Arc<Self>, mut seen: Option<Digest>) -> Option<Digest> {
        let upgrader = Arc::clone(self);
        let mut files = Arc::clone(&self.files).lock_owned().await;
        let check = move || {
            match files.prevent_downgrade(&upgrader.build, &mut seen) {
                Ok(None) => {}
                Ok(Some(warning)) => tracing::warn!("{warning}"),
                Err(error) => {
                    tracing::warn!(%error, "cannot tell which version the installed binary will start")
                }
            }
            seen
        };
        tokio::task::spawn_blocking(check).await.ok()?
    }

    /// Whether this process runs the binary of an upgrade that may still be rolled back. Until the
    /// upgrade has finished, the process must write nothing that the previous binary cannot read.
    pub async fn is_unfinished(self: Arc<Self>) -> bool {
        let mut files = Arc::clone(&self.files).lock_owned().await;
        let check = move || self.may_be_taken_back(&mut files);
        !matches!(tokio::task::spawn_blocking(check).await, Ok(Ok(false)))
    }

    fn may_be_taken_back(&self, files: &mut Files) -> Result<bool, Error> {
        let record = files.folder.read()?;
        if self.is_on_trial || !self.is_enabled || record.previous.is_none() || record.is_finished {
            return Ok(self.is_on_trial);
        }
        // If another binary than the confirmed one is running, it has been installed by hand.
        let confirmed = record.current.or(record.installed.map(|it| it.sha256));
        Ok(confirmed == Some(files.running()?))
    }

    /// Answers a request. `is_ready` says whether the process serves.
    pub async fn handle(
        self: Arc<Self>,
        request: ProcessRequest,
        is_ready: bool,
    ) -> ProcessResponse {
        let mut files = Arc::clone(&self.files).lock_owned().await;
        let answer = move || self.answer(&mut files, request, is_ready);
        let error = match tokio::task::spawn_blocking(answer).await {
            Ok(Ok(response)) => return response,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        ProcessResponse { error, ..ProcessResponse::default() }
    }

    fn answer(
        &self,
        files: &mut Files,
        request: ProcessRequest,
        is_ready: bool,
    ) -> Result<ProcessResponse, Error> {
        let mut response = ProcessResponse::default();
        let mut record = files.folder.read()?;
        let is_busy = self.is_on_trial || *self.is_restarting.borrow();
        let user = request.user;
        match request.action.ok_or(Error::UnknownRequest)? {
            Action::GetStatus(_) => response.status = Some(self.status(files, &record, is_ready)?),
            _ if !self.is_enabled => return Err(Error::Disabled),
            Action::Confirm(confirm) => {
                self.confirm(files, &mut record, &confirm.trial_id, &user)?
            }
            Action::Begin(begin)
                if record.trial.as_ref().is_some_and(|it| it.id == begin.trial_id) => {}
            _ if is_busy => return Err(Error::Busy),
            Action::Begin(begin) => self.begin(files, record, begin, &user)?,
            Action::Receive(part) => response.received_bytes = files.receive(&record, part)?,
            Action::Check(check) => rehearsal::run(&files.verify(&check.sha256.try_into()?)?)?,
            Action::Finish(finish) => {
                if record.previous.is_some() && !record.is_finished {
                    record.is_finished = true;
                    files.folder.write(&record)?;
                }
                if finish.install {
                    response.note = files.install(&mut record)?;
                }
                let running = files.running()?;
                files.folder.remove_unused(&record, &[&running]);
            }
        }
        Ok(response)
    }

    fn status(
        &self,
        files: &mut Files,
        record: &Record,
        ready: bool,
    ) -> Result<ProcessStatus, Error> {
        let trial = if self.is_on_trial { record.trial.as_ref() } else { None };
        let failure = record.failure.clone().map(|it| (it.trial_id, it.reason));
        let (failed_trial_id, failure) = failure.unwrap_or_default();
        let running = files.running()?;
        let unused = files.folder.unused(record, &[&running]);
        let unused_bytes: u64 = unused.iter().flat_map(|it| it.metadata()).map(|it| it.len()).sum();
        let folder = &files.folder.0;
        Ok(ProcessStatus {
            version: self.build.version.clone(),
            sha256: running.to_string(),
            architecture: std::env::consts::ARCH.to_owned(),
            store_format: self.build.store_format,
            disabled: !self.is_enabled,
            ready,
            restarting: *self.is_restarting.borrow(),
            trial_id: trial.map(|it| it.id.clone()).unwrap_or_default(),
            failed_trial_id,
            failure,
            start_id: self.start_id.clone(),
            folder: std::path::absolute(folder).unwrap_or_default().display().to_string(),
            free_bytes: files.free_bytes()? + unused_bytes,
            file_system: files.file_system()?,
        })
    }

    fn begin(
        &self,
        files: &mut Files,
        mut record: Record,
        begin: BeginTrial,
        user: &str,
    ) -> Result<(), Error> {
        let BeginTrial { trial_id: id, sha256, timeout_s } = begin;
        if !(1..=MAX_TRIAL_S).contains(&timeout_s) || !(1..=MAX_TRIAL_ID_BYTES).contains(&id.len())
        {
            return Err(Error::InvalidTrial);
        }
        // A repeated request can arrive after its trial has failed.
        if record.failure.as_ref().is_some_and(|it| it.trial_id == id) {
            return Ok(());
        }
        let to = Digest::try_from(sha256)?;
        files.find(&to)?.ok_or(Error::Missing)?;
        files.preserve_running_binary()?;
        let from = files.running()?;
        let installed = files.installed()?;
        record.failure = None;
        record.trial = Some(Trial { id, from, to: to.clone(), timeout_s, installed });
        files.folder.write(&record)?;
        tracing::info!(user, sha256 = %to, timeout_s, "restarting to try another binary");
        self.is_restarting.send_replace(true);
        Ok(())
    }

    fn confirm(
        &self,
        files: &Files,
        record: &mut Record,
        trial_id: &str,
        user: &str,
    ) -> Result<(), Error> {
        if self.is_on_trial && *self.is_restarting.borrow() {
            return Ok(());
        }
        if !self.is_on_trial || record.trial.as_ref().is_none_or(|it| it.id != trial_id) {
            return Err(Error::NoTrial);
        }
        record.confirm_trial();
        record.upgraded_to = Some(self.build.version.clone());
        files.folder.write(record)?;
        tracing::info!(
            user,
            version = self.build.version,
            "the upgrade is confirmed, so the process restarts to run the new binary permanently"
        );
        self.is_restarting.send_replace(true);
        Ok(())
    }
}
