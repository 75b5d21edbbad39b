//! Translates pending challenges into rules with a fixed response.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Challenge;
use crate::{
    FixedResponse, Frontend, HTTP_PORT, Host, Listener, ListenerProtocol, Match, PathMatch, Routes,
    Rule,
};

/// The maximum number of challenges that are served. The issuer never has this many pending.
const MAX_CHALLENGES: usize = 1024;

/// Builds the routes for the challenges in the `data` of the ConfigMap. Each challenge is answered
/// on port 80 of the shared addresses. It is also answered at the Gateway addresses that
/// `dedicated_addresses` returns for the challenge's host.
pub fn routes(
    data: &BTreeMap<String, String>,
    dedicated_addresses: impl Fn(&str) -> Vec<IpAddr>,
) -> Routes {
    let rule = |challenge: Challenge| {
        let host = Host::Exact(challenge.host.clone());
        let mut listeners = vec![Listener::shared(false, host.clone())];
        let addresses = dedicated_addresses(&challenge.host);
        if !addresses.is_empty() {
            let frontend =
                Frontend { addresses, port: HTTP_PORT, protocol: ListenerProtocol::Http };
            listeners.push(Listener::new(frontend, host));
        }
        Rule {
            listeners,
            matches: vec![Match::for_path(PathMatch::Exact(challenge.path()))],
            response: Some(FixedResponse {
                status: 200,
                content_type: "application/octet-stream".to_owned(),
                body: challenge.response,
            }),
            ..Rule::default()
        }
    };
    let challenges = data.values().filter_map(|value| Challenge::from_entry(value));
    Routes::new(String::new(), challenges.take(MAX_CHALLENGES).map(rule).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_is_answered_on_port_80_of_shared_and_dedicated_addresses() {
        let entry = Challenge::new("a.test", "token.key").unwrap().to_entry();
        let data = BTreeMap::from([entry, ("other".to_owned(), "malformed".to_owned())]);
        let own = IpAddr::from([192, 0, 2, 1]);
        let routes = routes(&data, |_| vec![own]);
        let [rule] = routes.effective_rules() else {
            panic!("expected one rule: {routes:?}");
        };
        assert!(rule.listeners.iter().all(|listener| listener.port() == 80));
        let addresses: Vec<_> = rule.listeners.iter().flat_map(Listener::addresses).collect();
        assert_eq!(addresses, [None, Some(own)]);
        assert_eq!(rule.matches[0].path.text(), "/.well-known/acme-challenge/token");
        assert_eq!(rule.response.as_ref().unwrap().body, "token.key");
        assert!(routes.rules.is_empty(), "old agents cannot answer it");
    }
}
