//! Restarts the processes one at a time, each after a health check, and rolls them back if one
//! fails.

use std::time::Duration;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Node;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::retry::Policy;
use kontiki_client::typed::is_node_ready;
use kontiki_io::output::{self, Progress};
use kontiki_proto::cluster::process_request::Action;
use kontiki_proto::cluster::{BeginTrial, ConfirmTrial, ProcessReach, ProcessRole, ProcessStatus};
use tokio::time::Instant;

use super::checks;
use super::cluster::{Cluster, Error, POLL, RETRY_TIMEOUT, Target, retry};
use super::lock::Lock;
use super::transfer::Source;

/// The time that a new binary has to become ready. A replica may load a large state, and pods wait
/// for a node's DNS meanwhile.
const REPLICA_TIMEOUT_S: u32 = 120;
const OTHER_TIMEOUT_S: u32 = 30;
/// The time that is allowed for the two stops of a process during its upgrade. The time for its
/// starts comes on top of this.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// The upgrade of one process.
pub struct Step<'a> {
    pub target: &'a Target,
    pub before: &'a ProcessStatus,
    pub source: &'a Source,
}

impl Step<'_> {
    /// The width of a column with the names of these processes.
    pub fn name_width(steps: &[Self]) -> usize {
        let widths = steps.iter().map(|step| step.target.to_string().chars().count() + 2);
        widths.fold(16, usize::max)
    }

    /// Whether the process can be rolled back to the binary that it ran when this command started.
    /// Replicas keep their data format until the upgrade is finished.
    fn is_reversible(&self) -> bool {
        self.before.trial_id.is_empty()
    }
}

/// Why a process does not run the wanted binary.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The cluster is unhealthy, which is not the new binary's fault.
    #[error("stopped before upgrading {0}, because {1}")]
    Unhealthy(String, Error),
    #[error("{0} refused: {1}")]
    Refused(String, Error),
    #[error("{0} is back on its previous binary, because {1}. See its log for details")]
    WentBack(String, String),
    #[error(
        "{0} did not return ({1}). If its machine is running, it goes back to its previous binary \
         by itself"
    )]
    Missing(String, String),
    #[error("{0} has failed after its upgrade. Its log says why")]
    Crashed(String),
}

pub struct Rollout<'a> {
    pub cluster: &'a Cluster,
    pub lock: &'a Lock<'a>,
    pub timeout_s: Option<u32>,
    pub settle_s: u32,
    pub rolls_back: bool,
}

impl Rollout<'_> {
    pub async fn run(&self, steps: &[Step<'_>], progress: &mut Progress) -> Result<()> {
        println!("Restarting one process at a time");
        let width = Step::name_width(steps);
        let mut done = Vec::new();
        let Err(failure) = self.forward(steps, &mut done, progress).await else {
            return Ok(());
        };
        progress.fail();
        let n_upgraded = done.len();
        if n_upgraded == 0 {
            bail!("{failure}.");
        }
        if !self.rolls_back || matches!(failure, Failure::Unhealthy(..)) {
            bail!(
                "{failure}. The new binary stays on {}. Run the same command again to continue \
                 from there.",
                super::processes(n_upgraded)
            );
        }
        // Check that the cluster answers before rolling back, because a lost connection looks the
        // same as a process that does not return.
        if let Err(error) = retry(RETRY_TIMEOUT, async || self.cluster.health().await).await {
            bail!(
                "{failure}. The cluster does not answer ({error}), so the new binary stays on {}.",
                super::processes(n_upgraded)
            );
        }
        println!("Rolling back the processes that were already upgraded");
        let mut n_stuck = 0;
        for step in done.iter().rev() {
            progress.begin(&format!("{:width$}", step.target));
            let problem = if step.is_reversible() {
                let switched = self.switch(step.target, &step.before.sha256, 0).await;
                switched.err().map(|failure| failure.to_string())
            } else {
                Some("it was upgraded by an earlier run".to_owned())
            };
            n_stuck += usize::from(problem.is_some());
            let result = problem
                .map_or_else(|| step.before.version.clone(), |it| format!("not rolled back: {it}"));
            progress.end(&output::single_line(&result));
        }
        match n_stuck {
            0 => bail!("{failure}. The other processes were rolled back to their previous binary."),
            n => bail!(
                "{failure}. In addition, {} could not be rolled back to the previous binary.",
                super::processes(n)
            ),
        }
    }

    async fn forward<'s>(
        &self,
        steps: &'s [Step<'s>],
        done: &mut Vec<&'s Step<'s>>,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let width = Step::name_width(steps);
        let mut left: Vec<&Step> = steps.iter().collect();
        let mut last: Option<(&Target, String)> = None;
        let mut n_nodes_ready = None;
        while let Some(first) = left.first() {
            let unhealthy = |error| Failure::Unhealthy(first.target.to_string(), error);
            let health = retry(RETRY_TIMEOUT, async || {
                let health = self.cluster.health().await?;
                // Nodes that were down from the start have been left out.
                if health.n_nodes_ready < n_nodes_ready.unwrap_or(0).min(health.n_nodes) {
                    return Err(Error::Unavailable("a node is no longer ready".into()));
                }
                Ok(health)
            });
            let health = health.await;
            self.check_last(last.as_ref()).await?;
            let health = health.map_err(unhealthy)?;
            n_nodes_ready.get_or_insert(health.n_nodes_ready);
            // The order: a process that a killed command has left on trial, then followers, the
            // leader, gateways and nodes.
            let rank = |step: &Step| {
                let is_leader = step.target.is_replica_with_id(health.leader_id);
                (step.before.trial_id.is_empty(), step.target.role(), is_leader)
            };
            let next = (0..left.len()).min_by_key(|idx| rank(left[*idx]));
            let step = left.remove(next.unwrap_or(0));
            progress.begin(&format!("{:width$}", step.target));
            let status =
                self.switch(step.target, step.source.binary.digest.as_str(), self.settle_s).await?;
            done.push(step);
            progress.end(&format!("upgraded, {} of {}", done.len(), steps.len()));
            last = Some((step.target, status.start_id));
        }
        Ok(())
    }

    /// Fails if the process that was upgraded last has been restarted since, or is gone.
    async fn check_last(&self, last: Option<&(&Target, String)>) -> Result<(), Failure> {
        let Some((target, start_id)) = last else {
            return Ok(());
        };
        match retry(RETRY_TIMEOUT, async || self.cluster.status(target).await).await {
            Ok(status) if status.start_id == *start_id => Ok(()),
            _ => Err(Failure::Crashed(target.to_string())),
        }
    }

    /// Switches a process to a binary that it has already received. Any response may get lost, so
    /// each action is derived from the current status of the process, and not from earlier
    /// responses.
    async fn switch(
        &self,
        target: &Target,
        sha256: &str,
        settle_s: u32,
    ) -> Result<ProcessStatus, Failure> {
        let default_s = if target.is_replica() { REPLICA_TIMEOUT_S } else { OTHER_TIMEOUT_S };
        let start_s = self.timeout_s.unwrap_or(default_s);
        let timeout_s = start_s + settle_s;
        let time_limit = Duration::from_secs((timeout_s + start_s).into()) + STOP_TIMEOUT;
        let policy = Policy::within(time_limit, POLL);
        let trial_id = SystemRandom.uuid();
        let mut has_begun = false;
        let mut ready_since = None;
        let mut last_problem = "it is not ready".to_owned();
        let unhealthy = |error| Failure::Unhealthy(target.to_string(), error);
        let mut attempts = policy.clone().start();
        while attempts.next().await {
            let status = match self.ready_status(target).await {
                Ok(status) => status,
                Err(error) => {
                    ready_since = None;
                    last_problem = error.to_string();
                    continue;
                }
            };
            let is_on_trial = !status.trial_id.is_empty();
            let action = if status.sha256 == sha256 && is_on_trial {
                // This may be the trial of a killed command. If that trial times out, this command
                // begins its own.
                let since = *ready_since.get_or_insert_with(Instant::now);
                let has_settled = since.elapsed().as_secs() >= u64::from(settle_s);
                has_settled.then(|| Action::Confirm(ConfirmTrial { trial_id: status.trial_id }))
            } else if status.sha256 == sha256 {
                return Ok(status);
            } else if status.failed_trial_id == trial_id {
                return Err(Failure::WentBack(target.to_string(), status.failure));
            } else {
                Some(Action::Begin(BeginTrial {
                    trial_id: trial_id.clone(),
                    sha256: sha256.to_owned(),
                    timeout_s,
                }))
            };
            if let Some(action) = action {
                let is_begin = matches!(action, Action::Begin(_));
                retry(RETRY_TIMEOUT, async || self.gate(target).await).await.map_err(unhealthy)?;
                if is_begin && !std::mem::replace(&mut has_begun, true) {
                    // The time limit counts from the start of the trial, which is this attempt.
                    attempts = policy.clone().start();
                    attempts.next().await;
                }
                // A confirmation is refused if it comes too late, and then the status says why.
                if let Err(error @ Error::Refused(_)) = self.cluster.call(target, action).await
                    && is_begin
                {
                    return Err(Failure::Refused(target.to_string(), error));
                }
            }
        }
        Err(Failure::Missing(target.to_string(), last_problem))
    }

    /// The status of a process that serves.
    async fn ready_status(&self, target: &Target) -> Result<ProcessStatus, Error> {
        let status = self.cluster.status(target).await?;
        let mut is_ready = status.ready && !status.restarting;
        if is_ready && target.role() == ProcessRole::Node {
            let node =
                self.cluster.get::<Node>(&format!("/api/v1/nodes/{}", target.name())).await?;
            is_ready = node.is_some_and(|node| is_node_ready(&node));
        }
        is_ready.then_some(status).ok_or_else(|| Error::Unavailable("it is not ready".into()))
    }

    /// Succeeds if the cluster can do without `target` for a moment, and this command still holds
    /// the lock.
    async fn gate(&self, target: &Target) -> Result<(), Error> {
        let health = self.cluster.health().await?;
        if let Some(problem) = checks::health_problem(&health) {
            return Err(Error::Unavailable(problem));
        }
        let voters = health.members.iter().filter(|member| member.voter);
        let others: Vec<_> =
            voters.filter(|member| !target.is_replica_with_id(member.id)).collect();
        // A replica that responds may still be catching up, and then is of no use for a quorum.
        if target.is_replica() {
            for member in &others {
                let listed = self.cluster.list(&member.name).await?.into_iter();
                let mut listed = listed.filter(|it| {
                    it.role() == ProcessRole::Replica && it.reach() == ProcessReach::Connected
                });
                if let Some(other) = listed.find(|it| it.replica_id == member.id).map(Target::new) {
                    let status = self.cluster.status(&other).await?;
                    if !status.ready || status.restarting || !status.trial_id.is_empty() {
                        return Err(Error::Unavailable(format!("{other} is not ready")));
                    }
                }
            }
        }
        if target.is_replica_with_id(health.leader_id) && !others.is_empty() {
            self.cluster.transfer_leadership().await?;
        }
        self.lock.renew().await
    }
}
