//! The setting `reserved-hosts`, which restricts hosts to some namespaces.
//!
//! The control plane drops rules and certificates that name a host reserved for other namespaces.
//! It cannot drop wildcards, rules without a host and default backends, because these also serve
//! other hosts. So the proxies check each request against the reservations too.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Host, HostMap, Listener, Problem, ProblemKind, Routes, Rule};

/// The namespaces that may use each host. The most specific pattern decides.
#[derive(Debug, Default)]
pub struct ReservedHosts {
    /// The setting: the namespaces by exact host or pattern.
    setting: BTreeMap<String, Vec<String>>,
    by_host: HostMap<Vec<String>>,
    /// The keys of `setting`, indexed by their reversed text, so that the hosts of a domain are
    /// adjacent.
    by_reversed: BTreeMap<String, String>,
}

/// The namespaces that may answer for one host.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Owners<'a>(Option<&'a [String]>);

impl Owners<'_> {
    pub(crate) fn allow(self, namespace: &str) -> bool {
        self.0.is_none_or(|owners| owners.iter().any(|owner| owner == namespace))
    }

    pub(crate) fn allow_any(self, namespaces: &BTreeSet<String>) -> bool {
        self.0.is_none_or(|owners| owners.iter().any(|owner| namespaces.contains(owner)))
    }
}

/// For each wildcard listener on the shared ports 80 and 443, the namespaces that have rules for
/// all of the listener's hosts.
pub type WildcardUsers = BTreeMap<Host, BTreeSet<String>>;

impl ReservedHosts {
    /// A wildcard in `setting` stands for one or more labels.
    pub fn new(setting: &BTreeMap<String, Vec<String>>) -> Self {
        let mut by_host = HostMap::default();
        for (host, namespaces) in setting {
            by_host.entry(&Host::from_gateway(host), || namespaces.clone());
        }
        let by_reversed = setting.keys().map(|host| (reversed(host), host.clone())).collect();
        Self { setting: setting.clone(), by_host, by_reversed }
    }

    pub fn is_empty(&self) -> bool {
        self.setting.is_empty()
    }

    /// The owners of a host. `name` is a name in lower case, or the text of a wildcard.
    pub(crate) fn owners(&self, name: &str) -> Owners<'_> {
        Owners(self.by_host.find(name).next().map(Vec::as_slice))
    }

    /// Whether a name, or all names of a wildcard, are reserved.
    pub fn is_reserved(&self, name: &str) -> bool {
        self.owners(name).0.is_some()
    }

    /// Whether a namespace may use a host in its objects. An allowed wildcard can still contain
    /// hosts that are reserved for other namespaces.
    pub fn allows(&self, host: &Host, namespace: &str) -> bool {
        self.is_empty() || self.owners(&host.text()).allow(namespace)
    }

    /// Checks whether a namespace may take over a port or an address at which all hosts are served.
    /// Returns the reason if it may not. The namespace that holds the cluster settings always may.
    pub fn refuses_takeover(&self, namespace: &str) -> Option<String> {
        if namespace == kontiki_apimachinery::meta::SYSTEM_NAMESPACE {
            return None;
        }
        let mut reserved = self.setting.iter();
        let (host, _) = reserved.find(|(_, owners)| !Owners(Some(owners)).allow(namespace))?;
        Some(format!(
            "it would take the traffic of {host}, which is reserved for other namespaces. An \
             administrator can add {namespace} to that host in the setting reserved-hosts."
        ))
    }

    /// Removes the listeners of an Ingress whose hosts are reserved for other namespaces.
    pub fn restrict(&self, routes: &mut Routes, namespace: &str) {
        let annotated = routes.annotated.as_mut().map(|annotated| &mut annotated.rules);
        for rules in annotated.into_iter().chain([&mut routes.rules]) {
            rules.retain_mut(|rule| {
                rule.listeners.retain(|listener| self.allows(&listener.host, namespace));
                !rule.listeners.is_empty()
            });
        }
    }

    /// The problems of an object in `namespace` that wants to answer for `hosts`.
    pub fn problems(&self, hosts: &BTreeSet<Host>, namespace: &str) -> Vec<Problem> {
        let problem = |host: &Host| {
            let effect = if self.allows(host, namespace) {
                let reserved = self.first_reserved_for_others(host, namespace)?;
                match host {
                    Host::Any => {
                        format!("rules and certificates without a host are not used for {reserved}")
                    }
                    _ => format!("{} is not used for {reserved}", host.text()),
                }
            } else {
                format!("{} is not served", host.text())
            };
            let message = format!(
                "{effect}, because that host is reserved for other namespaces. An administrator \
                 can add {namespace} to that host in the setting reserved-hosts."
            );
            Some(Problem::new(ProblemKind::HostReserved, message))
        };
        hosts.iter().filter_map(problem).collect()
    }

    /// Finds a reserved host that `wildcard` covers and that `namespace` may not use.
    fn first_reserved_for_others(&self, wildcard: &Host, namespace: &str) -> Option<&str> {
        let prefix = match wildcard {
            Host::Exact(_) => return None,
            Host::Any => String::new(),
            Host::Label(parent) | Host::Below(parent) => reversed(&format!(".{parent}")),
        };
        self.by_reversed
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix))
            .map(|(_, host)| host.as_str())
            .find(|host| wildcard.covers(host) && !self.owners(host).allow(namespace))
    }

    /// The object that tells the proxies about the reservations.
    ///
    /// Older agents cannot check namespaces. For them, the object also has rules without backends.
    /// These rules catch the requests for reserved hosts before another namespace's wildcard can.
    pub fn routes(&self, wildcard_users: &WildcardUsers) -> Routes {
        let mut wildcards = HostMap::default();
        for (wildcard, users) in wildcard_users {
            wildcards.entry(wildcard, || (wildcard, users));
        }
        let mut blocked = BTreeMap::<&Host, Vec<Host>>::new();
        for (host, owners) in &self.setting {
            for &(wildcard, users) in wildcards.find(host) {
                if users.iter().any(|user| !owners.contains(user)) {
                    blocked.entry(wildcard).or_default().push(Host::from_gateway(host));
                }
            }
        }
        let blocker = |(wildcard, hosts): (&Host, Vec<Host>)| Rule {
            listeners: [false, true]
                .map(|secure| Listener::shared(secure, wildcard.clone()))
                .into(),
            hosts,
            is_default: true,
            ..Rule::default()
        };
        Routes {
            rules: blocked.into_iter().map(blocker).collect(),
            extended: Some(Vec::new()),
            reserved_hosts: self.setting.clone(),
            ..Routes::default()
        }
    }
}

fn reversed(text: &str) -> String {
    text.chars().rev().collect()
}

#[cfg(test)]
mod tests;
