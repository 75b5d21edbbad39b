//! `CompetitionWarnings`: warns a user who installs an add-on that competes with a built-in
//! component. The warning names the setting that turns the component off.

use futures::future::BoxFuture;
use kontiki_base::resources::{DAEMON_SETS, DEPLOYMENTS, SERVICES};
use kontiki_base::status::Status;
use kontiki_queries::{Competition, competition};
use serde_json::Value;

use super::{Effects, OperationMatcher, Phase, Plugin, Request};

pub(super) struct CompetitionWarnings;

impl Plugin for CompetitionWarnings {
    fn only_phase(&self) -> Option<Phase> {
        Some(Phase::Validating)
    }

    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                OperationMatcher::write(DAEMON_SETS),
                OperationMatcher::write(DEPLOYMENTS),
                OperationMatcher::write(SERVICES),
            ]
        }
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        effects: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let snapshot = request.server.store().snapshot();
        let found = new.and_then(|new| competition(&snapshot, new));
        if let Some(Competition { cause, remedy }) = found {
            effects.warnings.push(format!("{cause} {remedy}"));
        }
        Box::pin(std::future::ready(Ok(())))
    }
}
