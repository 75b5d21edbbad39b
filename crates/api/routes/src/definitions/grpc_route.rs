//! The schema of GRPCRoute.

use serde_json::Value;

use super::schema::{Fields, atomic, bounded_string, enum_string, list_of, object, rules, section};
use super::{filters, route};

/// The top-level fields of GRPCRoute.
pub fn fields() -> Fields {
    let call_match = object! {
        "Conditions that must all hold.";
        "method": method(),
        "headers": route::header_conditions(),
    };
    let matches = list_of(
        "The rule applies if any of these matches. If empty, it applies to all calls.",
        64,
        call_match,
    );
    let rule = object! {
        "Matches calls, and filters and forwards them.";
        "name": section("A name that is unique within the route."),
        "matches": atomic(matches),
        "filters": filters::grpc(),
        "backendRefs": route::backends(Some(filters::grpc())),
    };
    let spec = fields! {
        "hostnames": route::hostnames(),
        "rules": route::matching_rules(rule),
    };
    route::fields(&[], spec)
}

fn method() -> Value {
    let method = object! {
        "A condition on the service and the method of a call.";
        "type": enum_string("How the names are compared.", &["Exact", "RegularExpression"], Some("Exact")),
        "service": bounded_string("The service with its package. If unset, any service.", 0, 1024),
        "method": bounded_string("The method. If unset, any method.", 0, 1024),
    };
    rules(
        method,
        &[
            ("has(self.service) || has(self.method)", "service or method is required"),
            (
                "self.type != 'Exact' || !has(self.service) || \
                 self.service.matches('(?i)^[.]?[a-z_][a-z_0-9]*([.][a-z_][a-z_0-9]*)*$')",
                "service must consist of identifiers that are separated by dots",
            ),
            (
                "self.type != 'Exact' || !has(self.method) || \
                 self.method.matches('^[A-Za-z_][A-Za-z_0-9]*$')",
                "method must be an identifier",
            ),
        ],
    )
}
