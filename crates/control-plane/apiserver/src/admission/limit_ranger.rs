//! `LimitRanger`: applies the defaults and checks the limits of a namespace's LimitRanges.

use k8s_openapi::api::core::v1::LimitRange;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::size::Budget;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_policy::limit_ranger;
use kontiki_scheme::kind::Subresource;
use kontiki_state::Snapshot;
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

pub(super) struct LimitRanger;

impl Plugin for LimitRanger {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const {
            &[
                // After creation, only a resize can change a pod's resources.
                OperationMatcher::create(resources::PODS),
                OperationMatcher::update(resources::PODS).with_subresource(Subresource::Resize),
                OperationMatcher::write(resources::PERSISTENT_VOLUME_CLAIMS),
            ]
        }
    }

    fn handles(&self, request: &Request<'_>, snapshot: &Snapshot) -> bool {
        request.matches_any(self.matchers())
            && request.has_any_in_namespace(snapshot, resources::LIMIT_RANGES)
    }

    fn mutate_sync(&self, request: &Request<'_>, new: &mut Value) -> Result<(), Status> {
        if request.target.kind.resource() == resources::PODS {
            let mut budget = Budget::for_defaults();
            for range in request.all_in_namespace::<LimitRange>(resources::LIMIT_RANGES)? {
                budget.charge(limit_ranger::size_of_defaults(new, &range))?;
                limit_ranger::set_defaults(new, &range);
            }
        }
        Ok(())
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        if Meta::new(new).is_deleting() || keeps_claim_requests(request, new) {
            return Ok(());
        }
        for range in request.all_in_namespace::<LimitRange>(resources::LIMIT_RANGES)? {
            let checked = match request.target.kind.resource() {
                resources::PODS => limit_ranger::check_pod(new, &range),
                _ => limit_ranger::check_claim(new, &range),
            };
            checked.map_err(|error| request.forbidden(new, &error))?;
        }
        Ok(())
    }
}

/// A claim that is older than a LimitRange must stay updatable, also so that it can be bound.
fn keeps_claim_requests(request: &Request<'_>, new: &Value) -> bool {
    const REQUESTS: &str = "/spec/resources/requests";
    request.target.kind.resource() == resources::PERSISTENT_VOLUME_CLAIMS
        && request.old.is_some_and(|old| old.pointer(REQUESTS) == new.pointer(REQUESTS))
}
