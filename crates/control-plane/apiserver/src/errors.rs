//! Translates errors of consensus and the state machine for clients. Proposals that were definitely
//! not accepted are retried for a while, so that clients do not notice an election.

use std::time::Duration;

use kontiki_base::backoff::Backoff;
use kontiki_base::status::{Cause, Details, Reason, Status};
pub(crate) use kontiki_registry::{MODIFIED, conflict};
use kontiki_replication::{Lane, ProposeError, ReadError};
use kontiki_scheme::kind::Kind;
use kontiki_state::{Op, OpResult, Proposal, Revision};

use crate::request::{Context, Target};
use crate::server::ApiServer;
use crate::verbs::write::quota_writer;

/// Longest time that a request waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_RETRY: Duration = Duration::from_millis(20);
const LAST_RETRY: Duration = Duration::from_millis(250);

impl ApiServer {
    /// Proposes a transaction, if the store has room for it. Retries while there is no leader.
    pub(crate) async fn propose(
        &self,
        context: &Context,
        ops: &[Op],
        lane: Lane,
    ) -> Result<Vec<OpResult>, Status> {
        let store = self.store();
        let writer = quota_writer(context, ops);
        let _reservation = store.quota().reserve(&store.snapshot(), ops, writer)?;
        let id = self.options().random.bits();
        let mut attempts = self.attempts(context);
        loop {
            let mut proposal = Proposal::transaction(ops.to_vec());
            proposal.id = id;
            match self.backend().propose(proposal, lane).await {
                Ok(results) => return Ok(results),
                Err(ProposeError::NoLeader) if attempts.pause(self).await => {}
                Err(error) => return Err(propose_error_status(&error)),
            }
        }
    }

    /// Waits until a read from the local store is linearizable.
    pub(crate) async fn read_barrier(&self, context: &Context) -> Result<(), Status> {
        let mut attempts = self.attempts(context);
        loop {
            match self.backend().read_barrier().await {
                Ok(()) => return Ok(()),
                Err(ReadError::NoLeader) if attempts.pause(self).await => {}
                Err(error) => return Err(read_error_status(&error)),
            }
        }
    }

    /// Waits until the local store has reached a revision. Fails if it does not within a few
    /// seconds.
    pub(crate) async fn wait_revision(&self, revision: Revision) -> Result<(), Status> {
        const WAIT: Duration = Duration::from_secs(3);
        if self.store().revision() >= revision {
            return Ok(());
        }
        match self.backend().wait_revision(revision, WAIT).await {
            Ok(()) => Ok(()),
            Err(ReadError::Stopping) => Err(read_error_status(&ReadError::Stopping)),
            Err(_) => Err(too_large_revision(revision, self.store().revision())),
        }
    }

    fn attempts(&self, context: &Context) -> Retries {
        let wait = context.timeout.map_or(LEADER_TIMEOUT, |timeout| timeout.min(LEADER_TIMEOUT));
        let deadline = self.options().clock.monotonic() + wait;
        Retries { backoff: Backoff::new(FIRST_RETRY, LAST_RETRY), deadline }
    }
}

struct Retries {
    backoff: Backoff,
    deadline: Duration,
}

impl Retries {
    /// Waits before the next attempt. Returns false if that would exceed the deadline.
    async fn pause(&mut self, server: &ApiServer) -> bool {
        let delay = self.backoff.next_delay(&*server.options().random);
        if server.options().clock.monotonic() + delay > self.deadline {
            return false;
        }
        tokio::time::sleep(delay).await;
        true
    }
}

fn propose_error_status(error: &ProposeError) -> Status {
    match error {
        ProposeError::NoLeader => no_leader(),
        ProposeError::LaneFull { retry_after } => {
            let seconds = retry_after.as_secs_f64().ceil().max(1.0) as u32;
            let message = "too many writes are waiting, please try again later";
            Status::new(Reason::TooManyRequests, message).with_retry_after(seconds)
        }
        ProposeError::Unknown => Status::new(
            Reason::Timeout,
            "Timeout: request did not complete within the allotted time: the outcome of the write is unknown",
        ),
        ProposeError::TooLarge => {
            Status::new(Reason::RequestEntityTooLarge, "etcdserver: request is too large")
        }
        ProposeError::DiskFull => Status::new(
            Reason::ServiceUnavailable,
            "the leader's disk is nearly full. Free some space on that disk.",
        ),
        ProposeError::Stopping => stopping(),
    }
}

fn read_error_status(error: &ReadError) -> Status {
    match error {
        ReadError::NoLeader => no_leader(),
        ReadError::Timeout => {
            Status::new(Reason::Timeout, "Timeout: this replica did not catch up in time")
        }
        ReadError::Stopping => stopping(),
    }
}

fn no_leader() -> Status {
    Status::new(Reason::ServiceUnavailable, "the control plane has no leader at the moment")
        .with_retry_after(1)
}

fn stopping() -> Status {
    Status::new(Reason::ServiceUnavailable, "this replica is shutting down").with_retry_after(1)
}

/// 504 for a resourceVersion that this store has not reached.
pub(crate) fn too_large_revision(requested: Revision, current: Revision) -> Status {
    let message = format!("Timeout: Too large resource version: {requested}, current: {current}");
    let cause = Cause {
        reason: "ResourceVersionTooLarge".into(),
        message: "Too large resource version".into(),
        field: String::new(),
    };
    Status::new(Reason::Timeout, message).with_details(Details {
        causes: vec![cause],
        retry_after_seconds: 1,
        ..Details::default()
    })
}

/// 410 for a watch that starts before the oldest retained event.
pub(crate) fn too_old_revision(requested: Revision, oldest: Revision) -> Status {
    let message = format!("too old resource version: {requested} ({oldest})");
    Status::new(Reason::Expired, message)
}

pub(crate) fn not_found(target: &Target) -> Status {
    Status::not_found(target.kind.group(), target.kind.plural(), &target.name)
}

/// The error for creating an object whose CustomResourceDefinition is being deleted or missing.
pub(crate) fn definition_unavailable(target: &Target, found: &OpResult) -> Status {
    match found {
        OpResult::Deleting => crate::authz::forbidden_target(
            target,
            "create not allowed while custom resource definition is terminating",
        ),
        _ => Status::new(Reason::NotFound, "the server could not find the requested resource"),
    }
}

/// 405 for a verb that the resource does not support.
pub(crate) fn not_supported(kind: &Kind, verb: &str) -> Status {
    let message = format!("{verb} is not supported on resources of kind {:?}", kind.resource());
    Status::new(Reason::MethodNotAllowed, message).with_details(Details {
        group: kind.group().into(),
        kind: kind.plural().into(),
        ..Details::default()
    })
}

pub(crate) fn already_exists(kind: &Kind, name: &str) -> Status {
    Status::already_exists(kind.group(), kind.plural(), name)
}

pub(crate) fn namespace_not_found(namespace: &str) -> Status {
    Status::not_found("", "namespaces", namespace)
}

/// 403 for a create in a terminating namespace.
pub(crate) fn namespace_terminating(target: &Target, namespace: &str) -> Status {
    let detail = format!(
        "unable to create new content in namespace {namespace} because it is being terminated"
    );
    let mut status = crate::authz::forbidden_target(target, &detail);
    status.details.get_or_insert_default().causes.push(Cause {
        reason: "NamespaceTerminating".into(),
        message: format!("namespace {namespace} is being terminated"),
        field: "metadata.namespace".into(),
    });
    status
}

/// The index and result of the operation that made a transaction fail.
pub(crate) fn first_failure(results: &[OpResult]) -> Option<(usize, &OpResult)> {
    let mut failures = results.iter().enumerate().filter(|(_, result)| !result.is_done());
    failures.find(|(_, result)| !matches!(result, OpResult::Aborted))
}
