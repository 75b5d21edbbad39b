//! Finds the rule for a request, a TLS handshake, a TCP connection or a UDP flow at one port.
//!
//! A lookup allocates nothing, unless a path or a query must be decoded, a header is repeated, the
//! host has an Ingress that restricts access, or a rewrite needs the groups of an expression.

use std::borrow::Cow;
use std::sync::Arc;

use http::request::Parts;

use super::candidate::Candidate;
use super::{ListenerTable, PortTable, Source, Table};
use crate::path::{self, Case};
use crate::policy::Policy;
use crate::reserved_hosts::Owners;
use crate::{ClientValidation, HTTPS_PORT, Host, ListenerProtocol, PortProtocol, Rule};

/// The listeners and rules of one port at one address.
#[derive(Debug, Clone, Copy)]
pub struct PortRoutes<'a> {
    pub(super) table: &'a Table,
    pub(super) port: &'a PortTable,
    pub(super) number: u16,
    pub(super) is_shared: bool,
}

/// The rule that matches a request.
#[derive(Debug, Clone)]
pub struct MatchedRule {
    pub rule: Arc<Rule>,
    pub source: Arc<Source>,
    /// The listener's port, as objects name it.
    pub port: u16,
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

/// The reason why a request has no rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoRule {
    /// Status 404.
    NotFound,
    /// Status 421: the host belongs to another listener than the connection, so the client must
    /// open a new connection for it.
    Misdirected,
}

/// The TLS handshake of a request's connection. The default stands for plain HTTP.
#[derive(Debug, Clone, Copy, Default)]
pub struct Handshake<'a> {
    /// In lower case. Empty if the client has sent none.
    pub server_name: &'a str,
    /// The validation that the handshake has applied, from [`Termination::client_validation`].
    pub client_validation: Option<&'a ClientValidation>,
}

/// The rule of a TLSRoute, a TCPRoute or a UDPRoute.
#[derive(Debug, Clone, Copy)]
pub struct StreamRule<'a> {
    pub rule: &'a Arc<Rule>,
    pub source: &'a Arc<Source>,
}

/// What to do with a TLS connection.
#[derive(Debug, Clone, Copy)]
pub enum TlsTarget<'a> {
    /// End TLS, and serve HTTP.
    Https(Termination<'a>),
    /// End TLS, and forward the decrypted bytes.
    Terminate(Termination<'a>, StreamRule<'a>),
    /// Forward the bytes as they are, including the ClientHello.
    Passthrough(StreamRule<'a>),
}

/// The settings for the handshake with one client.
#[derive(Debug, Clone, Copy)]
pub struct Termination<'a> {
    /// Whether certificates are also selected by `Certificate::hosts`, and the node's default
    /// certificate applies. That is so for HTTPS on port 443 of the shared addresses.
    pub uses_shared_certificates: bool,
    listener: Option<&'a ListenerTable>,
    owners: Owners<'a>,
}

impl<'a> Termination<'a> {
    /// The Secrets that the Gateway's listener names, as `namespace/name`.
    pub fn certificates(self) -> impl Iterator<Item = &'a str> {
        let named = self.listener.into_iter().flat_map(|listener| &listener.certificates);
        named
            .filter(move |(_, source)| self.allows_namespace(&source.namespace))
            .map(|(name, _)| name.as_str())
    }

    /// Whether a shared certificate from a namespace may be used, which it may not if the server
    /// name is reserved for others.
    pub fn allows_namespace(self, namespace: &str) -> bool {
        self.owners.allow(namespace)
    }

    pub fn client_validation(self) -> Option<&'a Arc<ClientValidation>> {
        self.listener?.client_validation.as_ref()
    }
}

impl<'a> PortRoutes<'a> {
    pub fn protocol(self) -> PortProtocol {
        self.port.protocol
    }

    /// Finds the rule for a request. `host` must be in lower case and have no port.
    pub fn find(
        self,
        host: &str,
        request: &Parts,
        handshake: Handshake<'_>,
    ) -> Result<MatchedRule, NoRule> {
        let mut responses = self.port.responses.find(host).flatten();
        if let Some(found) = responses.find(|it| it.matches(request, &[])) {
            return Ok(self.matched(found, &[], Vec::new()));
        }
        let owners = self.owners(host);
        let listener = self.listener(host, owners);
        if listener.is_some_and(|listener| self.is_misdirected(listener, host, handshake)) {
            return Err(NoRule::Misdirected);
        }
        let rules = HostRules { host, owners, listener, port: self.port };
        let normalized = if self.table.has_policies {
            path::normalized(request.uri.path())
        } else {
            Cow::default()
        };
        let found = rules.candidates().find(|it| it.matches(request, &normalized));
        let found = found.ok_or(NoRule::NotFound)?;
        let guards =
            if self.table.has_restrictions { rules.guards(request, found) } else { Vec::new() };
        Ok(self.matched(found, &normalized, guards))
    }

    /// Decides about a connection to a port whose protocol is `Tls`. `server_name` must be in lower
    /// case, and is empty if the client has sent none. `None` refuses the connection.
    pub fn tls(self, server_name: &str) -> Option<TlsTarget<'a>> {
        let owners = self.owners(server_name);
        let listener = self.listener(server_name, owners);
        let is_ingress_port = self.is_shared && self.number == HTTPS_PORT;
        let termination = Termination { uses_shared_certificates: false, listener, owners };
        let with_shared = Termination { uses_shared_certificates: is_ingress_port, ..termination };
        let Some(listener) = listener else {
            return is_ingress_port.then_some(TlsTarget::Https(with_shared));
        };
        let rule = || stream_rule(listener, server_name, owners);
        match listener.protocol {
            ListenerProtocol::Https => Some(TlsTarget::Https(with_shared)),
            ListenerProtocol::MutualHttps => {
                listener.client_validation.is_some().then_some(TlsTarget::Https(termination))
            }
            ListenerProtocol::TlsTerminate => Some(TlsTarget::Terminate(termination, rule()?)),
            ListenerProtocol::TlsPassthrough => Some(TlsTarget::Passthrough(rule()?)),
            ListenerProtocol::Http | ListenerProtocol::Tcp | ListenerProtocol::Udp => None,
        }
    }

    /// The rule of a port whose protocol is `Tcp` or `Udp`, which is that of its oldest route.
    pub fn stream(self) -> Option<StreamRule<'a>> {
        let listener = self.port.listeners.get(&Host::Any)?;
        let is_stream = matches!(listener.protocol, ListenerProtocol::Tcp | ListenerProtocol::Udp);
        if is_stream { stream_rule(listener, "", Owners::default()) } else { None }
    }

    fn owners(self, host: &str) -> Owners<'a> {
        let reserved = self.table.reserved_hosts.as_deref();
        reserved.map(|reserved| reserved.owners(host)).unwrap_or_default()
    }

    /// The most specific listener for a host. A listener of other namespaces does not hide the
    /// listeners of a reserved host's owners.
    fn listener(self, host: &str, owners: Owners<'_>) -> Option<&'a ListenerTable> {
        self.port.listeners.find(host).find(|listener| owners.allow_any(&listener.namespaces))
    }

    /// Whether a request may not use `listener`, which its host selects. Ingresses serve requests
    /// from any connection, as nginx does. So do Gateways if the client has sent no server name,
    /// which is common for load balancers.
    fn is_misdirected(self, listener: &ListenerTable, host: &str, hello: Handshake<'_>) -> bool {
        let is_of_other_listener = || {
            let name = hello.server_name;
            if !listener.is_declared || name.is_empty() || name == host {
                return false;
            }
            self.listener(name, self.owners(name)).is_none_or(|it| !std::ptr::eq(it, listener))
        };
        match listener.protocol {
            ListenerProtocol::Http => false,
            ListenerProtocol::Https => is_of_other_listener(),
            ListenerProtocol::MutualHttps => {
                let required = listener.client_validation.as_deref();
                required.is_none() || required != hello.client_validation || is_of_other_listener()
            }
            ListenerProtocol::TlsTerminate
            | ListenerProtocol::TlsPassthrough
            | ListenerProtocol::Tcp
            | ListenerProtocol::Udp => true,
        }
    }

    fn matched(
        self,
        found: &Candidate,
        normalized: &[u8],
        guards: Vec<Arc<Policy>>,
    ) -> MatchedRule {
        MatchedRule {
            rule: Arc::clone(&found.rule),
            source: Arc::clone(&found.source),
            port: self.number,
            prefix_bytes: found.path().map_or(0, |path| path.text().len()),
            policy: found.policy.clone(),
            guards,
            captures: found.captures(normalized),
            is_acme_challenge: found.is_acme_challenge(),
            is_root: normalized == b"/",
        }
    }
}

fn stream_rule<'a>(
    listener: &'a ListenerTable,
    server_name: &str,
    owners: Owners<'_>,
) -> Option<StreamRule<'a>> {
    let mut candidates = listener.rules.find(server_name).flatten();
    let found = candidates.find(|it| owners.allow(&it.source.namespace))?;
    Some(StreamRule { rule: &found.rule, source: &found.source })
}

/// The rules that may answer the requests for one host.
#[derive(Clone, Copy)]
struct HostRules<'a> {
    host: &'a str,
    owners: Owners<'a>,
    listener: Option<&'a ListenerTable>,
    port: &'a PortTable,
}

impl<'a> HostRules<'a> {
    /// The candidates in the order of their precedence: those of the host's listener, then the
    /// default backends for all hosts.
    fn candidates(self) -> impl Iterator<Item = &'a Candidate> {
        let defaults = self.candidates_of(self.port.listeners.get(&Host::Any));
        self.candidates_of(self.listener).chain(defaults.filter(|it| it.rule.is_default))
    }

    fn candidates_of(
        self,
        listener: Option<&'a ListenerTable>,
    ) -> impl Iterator<Item = &'a Candidate> {
        let Self { host, owners, .. } = self;
        listener
            .into_iter()
            .flat_map(move |listener| listener.rules.find(host).flatten())
            .map(|candidate| &**candidate)
            .filter(move |candidate| owners.allow(&candidate.source.namespace))
    }

    /// The restrictive policies that `found` would let a request evade. With an open `/` and a
    /// protected `/admin` in front of one application, `/Admin` and `/admin;x` match the rule for
    /// `/`, although many servers treat them as `/admin`.
    fn guards(self, request: &Parts, found: &Candidate) -> Vec<Arc<Policy>> {
        let mut guards: Vec<Arc<Policy>> = Vec::new();
        if !self.candidates().any(|it| it.restrictive_policy().is_some()) {
            return guards;
        }
        let interpretations = path::interpretations(request.uri.path());
        let lookups = interpretations
            .iter()
            .flat_map(|path| [(path, Case::Sensitive), (path, Case::Insensitive)]);
        let by_path = lookups
            .filter_map(|(path, case)| {
                self.candidates()
                    .find(|it| it.matches_decoded(path, case) && it.matches_conditions(request))
            })
            .filter(|it| !it.is_acme_challenge() && !it.differs_in_case_from(found));
        let by_host = self.candidates().filter(|it| {
            let closes_host = it.policy.as_ref().is_some_and(|it| it.closes_hosts);
            closes_host && !it.rule.is_default && found.policy.is_some()
        });
        let enforced = if found.is_acme_challenge() { None } else { found.policy.as_ref() };
        for policy in by_path.chain(by_host).filter_map(Candidate::restrictive_policy) {
            if !guards.iter().chain(enforced).any(|it| Arc::ptr_eq(it, policy)) {
                guards.push(Arc::clone(policy));
            }
        }
        guards
    }
}
