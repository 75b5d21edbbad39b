//! `LimitRanger`: applies the defaults and checks the limits of a namespace's LimitRanges.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::LimitRange;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::size::Budget;
use kontiki_base::status::Status;
use kontiki_policy::limit_ranger;
use kontiki_scheme::kind::Subresource;
use serde_json::Value;

use super::{Effects, On, Plugin, Request};

const RANGES: &str = "limitranges";

pub(super) struct LimitRanger;

impl Plugin for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    fn on(&self) -> &'static [On] {
        const {
            &[
                // What a range is about changes later by a resize only.
                On::create("pods"),
                On::update("pods").by(Subresource::Resize),
                On::write("persistentvolumeclaims"),
            ]
        }
    }

    fn handles(&self, request: &Request<'_>) -> bool {
        request.is_on(self.on()) && request.has_any_in_namespace(RANGES)
    }

    fn mutate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: &'a mut Value,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if &**request.target.kind.resource() == "pods" {
                let mut budget = Budget::for_defaults();
                for range in request.all_in_namespace::<LimitRange>(RANGES)? {
                    budget.charge(limit_ranger::size_of_defaults(new, &range))?;
                    limit_ranger::set_defaults(new, &range);
                }
            }
            Ok(())
        })
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(new) = new.filter(|new| !Meta::of(new).is_deleting()) else {
                return Ok(());
            };
            for range in request.all_in_namespace::<LimitRange>(RANGES)? {
                let checked = match &**request.target.kind.resource() {
                    "pods" => limit_ranger::check_pod(new, &range),
                    _ => limit_ranger::check_claim(new, &range),
                };
                checked.map_err(|why| request.forbidden(new, &why))?;
            }
            Ok(())
        })
    }
}
