//! The schemas of TLSRoute, TCPRoute and UDPRoute.

use serde_json::Value;

use super::route;
use super::schema::{Fields, atomic, hostname, list_of, non_empty, object, rules, section};

/// The top-level fields of TCPRoute and UDPRoute.
pub fn fields() -> Fields {
    route::fields(&["rules"], vec![("rules", single_rule())])
}

/// The top-level fields of TLSRoute.
pub fn tls_fields() -> Fields {
    let host = hostname("A server name, optionally with the wildcard prefix *.");
    let hosts = non_empty(atomic(list_of("The server names (SNI) to match.", 1024, host)));
    let spec = fields! {
        "hostnames": rules(hosts, &[("self.all(h, !isIP(h))", "a server name cannot be an IP address")]),
        "rules": single_rule(),
    };
    route::fields(&["hostnames", "rules"], spec)
}

fn single_rule() -> Value {
    let rule = object! {
        "Forwards all traffic of the route.", required = ["backendRefs"];
        "name": section("A name for the rule."),
        "backendRefs": non_empty(route::backends(None)),
    };
    non_empty(atomic(list_of("The route's only rule.", 1, rule)))
}
