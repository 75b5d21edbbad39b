//! The routing table of a proxy.
//!
//! A request goes to the most specific listener for its host, and there to the most specific route
//! hostname with a matching rule. Rules are ranked as the Gateway API specifies, which also
//! satisfies Ingress: exact path, longest prefix, method, most headers, most query parameters,
//! oldest object, object name, and position in the object. Default backends get the requests that
//! match no rule. A regular expression ranks like a prefix of its length, as in ingress-nginx.
//!
//! Rules with a policy are compared with the normalized path, as nginx does, and all others with
//! the path as it was sent.

use std::cmp::Reverse;
use std::sync::Arc;

use http::request::Parts;
use percent_encoding::percent_decode_str;

use crate::ingress::is_acme_challenge;
use crate::path::{self, Case, Pattern};
use crate::policy::Policy;
use crate::{Header, HostMap, Match, PathMatch, Routes, Rule};

/// Rules by port and host.
#[derive(Debug, Default)]
pub struct Table {
    plain: Listeners,
    secure: Listeners,
    has_policies: bool,
    has_restrictions: bool,
}

type Listeners = HostMap<HostMap<Vec<Candidate>>>;

#[derive(Debug, Clone)]
struct Candidate {
    rule: Arc<Rule>,
    /// Index into `rule.matches`. `None` if that is empty.
    match_idx: Option<usize>,
    /// The compiled path of the match at `match_idx`.
    pattern: Option<Arc<Pattern>>,
    policy: Option<Arc<Policy>>,
    rank: Arc<Rank>,
}

/// The precedence of a candidate among those of its host. The lowest wins.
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

/// The rule that matches a request.
#[derive(Debug, Clone)]
pub struct MatchedRule {
    pub rule: Arc<Rule>,
    /// The length of the matched path prefix.
    pub prefix_bytes: usize,
    pub policy: Option<Arc<Policy>>,
    /// The policies of other rules that the request must satisfy too, because a pod might interpret
    /// the request's path as a path of those rules.
    pub guards: Vec<Arc<Policy>>,
    /// The decoded groups of the rule's regular expression, from `$0` on, if the policy rewrites or
    /// redirects this rule's paths.
    pub captures: Option<Vec<Vec<u8>>>,
    /// Whether the rule is for ACME's HTTP-01 challenges, which need neither credentials nor HTTPS.
    pub is_acme_challenge: bool,
    /// Whether the normalized path is `/`. Only set for rules with a policy.
    pub is_root: bool,
}

/// The rules of one object with their expressions compiled, so that a change of another object does
/// not compile them again.
#[derive(Debug)]
pub struct CompiledRoutes {
    policy: Option<Arc<Policy>>,
    /// The candidates of each rule. Every rule has at least one.
    rules: Vec<Vec<Candidate>>,
}

impl CompiledRoutes {
    /// `name` must be unique within a table.
    pub fn new(name: &str, routes: &Routes) -> Self {
        let (name, created) = (Arc::from(name), Arc::from(routes.created.as_str()));
        let policy = routes.annotated.as_ref().map(|annotated| Arc::new(annotated.policy.clone()));
        let rules = routes
            .effective_rules()
            .iter()
            .enumerate()
            .map(|(idx, rule)| Self::candidates(&name, &created, idx, rule, policy.as_ref()))
            .collect();
        Self { policy, rules }
    }

    fn candidates(
        name: &Arc<str>,
        created: &Arc<str>,
        rule_idx: usize,
        rule: &Rule,
        policy: Option<&Arc<Policy>>,
    ) -> Vec<Candidate> {
        let shared = Arc::new(rule.clone());
        let indexes: Vec<Option<usize>> = match rule.matches.len() {
            0 => vec![None],
            n_matches => (0..n_matches).map(Some).collect(),
        };
        let candidates = indexes.into_iter().map(|match_idx| {
            let condition = match_idx.map(|idx| &rule.matches[idx]);
            let rank = Rank {
                is_default: rule.is_default,
                path: Reverse(condition.map_or((false, 0), |it| match &it.path {
                    PathMatch::Exact(path) => (true, path.len()),
                    // The root ranks like the empty `Prefix`, which matches the same paths.
                    other if other.text() == "/" => (false, 0),
                    other => (false, other.text().len()),
                })),
                method: Reverse(condition.is_some_and(|it| it.method.is_some())),
                n_headers: Reverse(condition.map_or(0, |it| it.headers.len())),
                n_query: Reverse(condition.map_or(0, |it| it.query.len())),
                created: Arc::clone(created),
                name: Arc::clone(name),
                order: (rule_idx, match_idx.unwrap_or(0)),
            };
            Candidate {
                rule: Arc::clone(&shared),
                match_idx,
                pattern: condition.map(|it| Arc::new(Pattern::new(&it.path))),
                policy: policy.cloned(),
                rank: Arc::new(rank),
            }
        });
        candidates.collect()
    }
}

impl Table {
    /// Builds a table from sets of routes, each with a unique name.
    pub fn new<'a>(all: impl IntoIterator<Item = (&'a str, &'a Routes)>) -> Self {
        let compile = |(name, routes)| CompiledRoutes::new(name, routes);
        Self::from_compiled(&all.into_iter().map(compile).collect::<Vec<_>>())
    }

    pub fn from_compiled<'a>(all: impl IntoIterator<Item = &'a CompiledRoutes>) -> Self {
        let mut table = Self::default();
        for CompiledRoutes { policy, rules } in all {
            table.has_policies |= policy.is_some();
            table.has_restrictions |= policy.as_ref().is_some_and(|it| it.is_restrictive());
            for candidates in rules {
                table.add(candidates);
            }
        }
        for listeners in [&mut table.plain, &mut table.secure] {
            for candidates in listeners.values_mut().flat_map(HostMap::values_mut) {
                candidates.sort_by(|one, two| one.rank.cmp(&two.rank));
            }
        }
        table
    }

    /// Adds the candidates of one rule.
    fn add(&mut self, candidates: &[Candidate]) {
        for (listener, host) in candidates[0].rule.listeners_and_hosts() {
            let port = if listener.secure { &mut self.secure } else { &mut self.plain };
            let by_host = port.entry(&listener.host, HostMap::default);
            by_host.entry(host, Vec::new).extend_from_slice(candidates);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.secure.is_empty()
    }

    /// Finds the rule for a request. `host` must be in lower case and have no port. `secure`
    /// selects port 443 instead of 80.
    pub fn find(&self, secure: bool, host: &str, request: &Parts) -> Option<MatchedRule> {
        let port = if secure { &self.secure } else { &self.plain };
        let sent = request.uri.path();
        let normalized = if self.has_policies { path::normalize(sent) } else { Vec::new() };
        let found = candidates(port, host).find(|candidate| {
            let is_path_match = if candidate.policy.is_some() {
                candidate.matches_decoded(&normalized, Case::Sensitive)
            } else {
                candidate.path().is_none_or(|it| matches_raw_path(it, sent))
            };
            is_path_match && candidate.matches_conditions(request)
        })?;
        let guards =
            if self.has_restrictions { guards(port, host, request, found) } else { Vec::new() };
        Some(MatchedRule {
            rule: Arc::clone(&found.rule),
            prefix_bytes: found.path().map_or(0, |path| path.text().len()),
            policy: found.policy.clone(),
            guards,
            captures: found.captures(&normalized),
            is_acme_challenge: found.is_acme_challenge(),
            is_root: normalized == b"/",
        })
    }
}

/// The candidates for a host in the order of their precedence: those of its listener, then the
/// default backends for all hosts.
fn candidates<'a>(port: &'a Listeners, host: &'a str) -> impl Iterator<Item = &'a Candidate> {
    let for_host = move |hosts: &'a HostMap<Vec<Candidate>>| hosts.find(host).flatten();
    let defaults = port.find("").flat_map(for_host);
    let own = port.find(host).take(1).flat_map(for_host);
    own.chain(defaults.filter(|candidate| candidate.rule.is_default))
}

/// The restrictive policies that `found` would let a request evade. With an open `/` and a
/// protected `/admin` in front of one application, `/Admin` and `/admin;x` match the rule for `/`,
/// although many servers treat them as `/admin`.
fn guards(port: &Listeners, host: &str, request: &Parts, found: &Candidate) -> Vec<Arc<Policy>> {
    let mut guards: Vec<Arc<Policy>> = Vec::new();
    if !candidates(port, host).any(|it| it.restrictive_policy().is_some()) {
        return guards;
    }
    let interpretations = path::interpretations(request.uri.path());
    let lookups = interpretations
        .iter()
        .flat_map(|path| [(path, Case::Sensitive), (path, Case::Insensitive)]);
    let by_path = lookups
        .filter_map(|(path, case)| {
            candidates(port, host)
                .find(|it| it.matches_decoded(path, case) && it.matches_conditions(request))
        })
        .filter(|it| !it.is_acme_challenge() && !it.differs_in_case_from(found));
    let by_host = candidates(port, host).filter(|it| {
        let closes_host = it.policy.as_ref().is_some_and(|it| it.closes_hosts);
        closes_host && !it.rule.is_default && found.policy.is_some()
    });
    let enforced = found.policy.as_ref().filter(|_| !found.is_acme_challenge());
    for policy in by_path.chain(by_host).filter_map(Candidate::restrictive_policy) {
        if !guards.iter().chain(enforced).any(|it| Arc::ptr_eq(it, policy)) {
            guards.push(Arc::clone(policy));
        }
    }
    guards
}

impl Candidate {
    fn condition(&self) -> Option<&Match> {
        self.match_idx.map(|idx| &self.rule.matches[idx])
    }

    fn path(&self) -> Option<&PathMatch> {
        self.condition().map(|condition| &condition.path)
    }

    fn matches_decoded(&self, path: &[u8], case: Case) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.matches(path, case))
    }

    fn matches_conditions(&self, request: &Parts) -> bool {
        self.condition().is_none_or(|expected| conditions_match(expected, request))
    }

    fn restrictive_policy(&self) -> Option<&Arc<Policy>> {
        self.policy.as_ref().filter(|it| it.is_restrictive())
    }

    fn is_acme_challenge(&self) -> bool {
        self.path().is_some_and(|path| {
            !matches!(path, PathMatch::Regex(_)) && is_acme_challenge(path.text())
        })
    }

    /// Whether the two paths differ in case alone, which shows that their application tells them
    /// apart.
    fn differs_in_case_from(&self, other: &Self) -> bool {
        self.path().zip(other.path()).is_some_and(|(one, two)| {
            one.text() != two.text() && one.text().eq_ignore_ascii_case(two.text())
        })
    }

    fn captures(&self, path: &[u8]) -> Option<Vec<Vec<u8>>> {
        let (policy, text) = (self.policy.as_ref()?, self.path()?.text());
        let target = policy.rewrite_target.as_deref();
        if policy.redirect.is_none() && target.is_none_or(|target| target == text) {
            return None;
        }
        self.pattern.as_ref()?.captures(path)
    }
}

/// Whether a path matches as the client sent it, without normalization.
fn matches_raw_path(expected: &PathMatch, path: &str) -> bool {
    match expected {
        PathMatch::Exact(exact) => exact == path,
        PathMatch::Prefix(prefix) => {
            let rest = path.strip_prefix(prefix.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        PathMatch::StartsWith(_) | PathMatch::Regex(_) => false,
    }
}

/// Whether a request has the expected method, headers and query.
fn conditions_match(expected: &Match, request: &Parts) -> bool {
    expected.method.as_deref().is_none_or(|method| method == request.method.as_str())
        && expected.headers.iter().all(|header| header_matches(request, header))
        && expected.query.iter().all(|expected| query_matches(request, expected))
}

fn header_matches(request: &Parts, expected: &Header) -> bool {
    let mut values = request.headers.get_all(&expected.name).iter();
    // Repeated headers are compared as one comma-separated list.
    match (values.next(), values.next()) {
        (Some(value), None) => value.as_bytes() == expected.value.as_bytes(),
        (Some(_), Some(_)) => {
            let all: Vec<&[u8]> = request
                .headers
                .get_all(&expected.name)
                .iter()
                .map(|value| value.as_bytes())
                .collect();
            all.join(&b","[..]) == expected.value.as_bytes()
        }
        _ => false,
    }
}

/// Only the first parameter with the name counts, as the Gateway API recommends.
fn query_matches(request: &Parts, expected: &Header) -> bool {
    let query = request.uri.query().unwrap_or_default();
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut named = pairs.filter(|(name, _)| url_decode(name) == expected.name.as_bytes());
    named.next().is_some_and(|(_, value)| url_decode(value) == expected.value.as_bytes())
}

/// Decodes percent-encoding and plus signs.
fn url_decode(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

#[cfg(test)]
mod tests;
