//! The routing table of a proxy.
//!
//! A request belongs to the most specific listener for its host, then to the most specific host of a route there, then to
//! the rule that comes first by the Gateway API's order, which for Ingresses is theirs: an exact path, the longest prefix,
//! a method, more headers, more query parameters, the older object, its name, the order within it. What no rule matches is
//! the default backends'.

use std::cmp::Reverse;
use std::sync::Arc;

use http::request::Parts;

use crate::{Header, HostMap, Match, PathMatch, Routes, Rule};

/// Rules by port and host.
#[derive(Debug, Default)]
pub struct Table {
    plain: Listeners,
    secure: Listeners,
}

type Listeners = HostMap<HostMap<Vec<Candidate>>>;

#[derive(Debug, Clone)]
struct Candidate {
    rule: Arc<Rule>,
    /// Which of the rule's matches; none for a rule without.
    match_idx: Option<usize>,
    rank: Arc<Rank>,
}

/// Where a candidate stands among those of its host.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_default: bool,
    path: Reverse<(bool, usize)>,
    method: Reverse<bool>,
    n_headers: Reverse<usize>,
    n_query: Reverse<usize>,
    created: Arc<str>,
    name: Arc<str>,
    order: (usize, usize),
}

/// The rule of a request.
#[derive(Debug, Clone)]
pub struct Found {
    /// The rule.
    pub rule: Arc<Rule>,
    /// Bytes of the path that a prefix matched.
    pub prefix_bytes: usize,
}

impl Table {
    /// A table of all routes, each with its unique name.
    pub fn new<'a>(all: impl IntoIterator<Item = (&'a str, &'a Routes)>) -> Self {
        let mut table = Self::default();
        for (name, routes) in all {
            let (name, created) = (Arc::from(name), Arc::from(routes.created.as_str()));
            for (rule_idx, rule) in routes.rules.iter().enumerate() {
                table.add(&name, &created, rule_idx, rule);
            }
        }
        for listeners in [&mut table.plain, &mut table.secure] {
            for candidates in listeners.values_mut().flat_map(HostMap::values_mut) {
                candidates.sort_by(|one, two| one.rank.cmp(&two.rank));
            }
        }
        table
    }

    fn add(&mut self, name: &Arc<str>, created: &Arc<str>, rule_idx: usize, rule: &Rule) {
        let shared = Arc::new(rule.clone());
        let indexes: Vec<Option<usize>> = match rule.matches.len() {
            0 => vec![None],
            n_matches => (0..n_matches).map(Some).collect(),
        };
        let candidates = indexes.into_iter().map(|match_idx| {
            let found = match_idx.map(|idx| &rule.matches[idx]);
            let rank = Rank {
                is_default: rule.is_default,
                path: Reverse(found.map_or((false, 0), |found| match &found.path {
                    PathMatch::Exact(path) => (true, path.len()),
                    PathMatch::Prefix(path) => (false, path.len()),
                })),
                method: Reverse(found.is_some_and(|found| found.method.is_some())),
                n_headers: Reverse(found.map_or(0, |found| found.headers.len())),
                n_query: Reverse(found.map_or(0, |found| found.query.len())),
                created: Arc::clone(created),
                name: Arc::clone(name),
                order: (rule_idx, match_idx.unwrap_or(0)),
            };
            Candidate {
                rule: Arc::clone(&shared),
                match_idx,
                rank: Arc::new(rank),
            }
        });
        let candidates: Vec<Candidate> = candidates.collect();
        let any = [crate::Host::Any];
        let hosts = if rule.hosts.is_empty() {
            &any[..]
        } else {
            &rule.hosts
        };
        for listener in &rule.listeners {
            let port = if listener.secure {
                &mut self.secure
            } else {
                &mut self.plain
            };
            let own = port.entry(&listener.host, HostMap::default);
            for host in hosts {
                let list = own.entry(host, Vec::new);
                list.extend(candidates.iter().cloned());
            }
        }
    }

    /// Whether nothing is served.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.secure.is_empty()
    }

    /// The rule for a request to a host (in lower case, without a port) by way of port 443 or 80.
    pub fn find(&self, secure: bool, host: &str, request: &Parts) -> Option<Found> {
        let port = if secure { &self.secure } else { &self.plain };
        let own = port.find(host).next().into_iter();
        let found = own
            .flat_map(|hosts| hosts.find(host).flatten())
            .find_map(|candidate| candidate.found(request));
        let everywhere = || {
            let hosts = port.find("").flat_map(|hosts| hosts.find(host).flatten());
            let mut defaults = hosts.filter(|candidate| candidate.rule.is_default);
            defaults.find_map(|candidate| candidate.found(request))
        };
        found.or_else(everywhere)
    }
}

impl Candidate {
    fn found(&self, request: &Parts) -> Option<Found> {
        let prefix_bytes = match self.match_idx {
            None => 0,
            Some(idx) => prefix_bytes(&self.rule.matches[idx], request)?,
        };
        Some(Found {
            rule: Arc::clone(&self.rule),
            prefix_bytes,
        })
    }
}

/// Bytes of the path that a match is about; none when it does not hold.
fn prefix_bytes(wanted: &Match, request: &Parts) -> Option<usize> {
    let path = request.uri.path();
    let n_bytes = match &wanted.path {
        PathMatch::Exact(exact) => (exact == path).then_some(exact.len()),
        PathMatch::Prefix(prefix) => {
            let rest = path.strip_prefix(prefix.as_str());
            rest.filter(|rest| rest.is_empty() || rest.starts_with('/'))
                .map(|_| prefix.len())
        }
    }?;
    let method = wanted.method.as_deref();
    let holds = method.is_none_or(|method| method == request.method.as_str())
        && wanted.headers.iter().all(|header| has(request, header))
        && wanted.query.iter().all(|wanted| asks(request, wanted));
    holds.then_some(n_bytes)
}

fn has(request: &Parts, wanted: &Header) -> bool {
    let mut values = request.headers.get_all(&wanted.name).iter();
    // Several lines of one header are one list.
    match (values.next(), values.next()) {
        (Some(value), None) => value.as_bytes() == wanted.value.as_bytes(),
        (Some(_), Some(_)) => {
            let all = request.headers.get_all(&wanted.name).iter();
            let all: Vec<&[u8]> = all.map(|value| value.as_bytes()).collect();
            all.join(&b","[..]) == wanted.value.as_bytes()
        }
        _ => false,
    }
}

/// The first parameter of that name counts, as upstream recommends.
fn asks(request: &Parts, wanted: &Header) -> bool {
    let query = request.uri.query().unwrap_or_default();
    let pairs = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut named = pairs.filter(|(name, _)| decoded(name) == wanted.name.as_bytes());
    named
        .next()
        .is_some_and(|(_, value)| decoded(value) == wanted.value.as_bytes())
}

/// Decodes percent-encoding and plus signs.
fn decoded(text: &str) -> Vec<u8> {
    let bytes = text.as_bytes();
    let digit = |at: usize| bytes.get(at).and_then(|byte| (*byte as char).to_digit(16));
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let byte = match (bytes[at], digit(at + 1), digit(at + 2)) {
            (b'%', Some(high), Some(low)) => {
                at += 2;
                (high * 16 + low) as u8
            }
            (b'+', ..) => b' ',
            (byte, ..) => byte,
        };
        out.push(byte);
        at += 1;
    }
    out
}

#[cfg(test)]
mod tests;
