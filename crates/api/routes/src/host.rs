//! Patterns of host names, and maps that return the most specific pattern for a name.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

/// A hostname pattern of a rule or certificate. Names are in lower case and have no port.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Host {
    #[default]
    Any,
    Exact(String),
    /// `*.example.com` in an Ingress or certificate: the wildcard matches exactly one label.
    Label(String),
    /// `*.example.com` in the Gateway API: the wildcard matches one or more labels.
    Below(String),
}

impl Host {
    /// Parses the host of an Ingress or certificate. An empty string matches all hosts.
    pub fn from_ingress(text: &str) -> Self {
        Self::parse(text, Self::Label)
    }

    /// Parses a hostname of the Gateway API. An empty string matches all hosts.
    pub fn from_gateway(text: &str) -> Self {
        Self::parse(text, Self::Below)
    }

    fn parse(text: &str, wildcard: fn(String) -> Self) -> Self {
        let text = text.to_ascii_lowercase();
        match text.strip_prefix("*.") {
            Some(parent) => wildcard(parent.to_owned()),
            None if text.is_empty() => Self::Any,
            None => Self::Exact(text),
        }
    }

    /// The pattern as users write it. It is empty for all hosts.
    pub fn text(&self) -> String {
        match self {
            Self::Any => String::new(),
            Self::Exact(name) => name.clone(),
            Self::Label(parent) | Self::Below(parent) => format!("*.{parent}"),
        }
    }

    pub fn is_exact(&self) -> bool {
        matches!(self, Self::Exact(_))
    }

    /// Whether any hostname matches both patterns.
    pub fn intersects(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Any, _) | (_, Self::Any) => true,
            (Self::Exact(one), Self::Exact(two)) => one == two,
            (Self::Exact(name), pattern) | (pattern, Self::Exact(name)) => pattern.covers(name),
            (Self::Label(one) | Self::Below(one), Self::Label(two) | Self::Below(two)) => {
                one == two || is_below(one, two) || is_below(two, one)
            }
        }
    }

    /// Whether the pattern matches a lower-case name.
    pub fn covers(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(exact) => exact == name,
            Self::Label(parent) => name.split_once('.').is_some_and(|(_, rest)| rest == parent),
            Self::Below(parent) => is_below(name, parent),
        }
    }
}

fn is_below(name: &str, parent: &str) -> bool {
    name.strip_suffix(parent).is_some_and(|label| label.len() > 1 && label.ends_with('.'))
}

/// A name without its first label.
fn parent_of(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, rest)| rest)
}

/// A map whose keys are hostname patterns.
#[derive(Debug)]
pub struct HostMap<T> {
    exact: HashMap<String, T>,
    label: HashMap<String, T>,
    below: HashMap<String, T>,
    any: Option<T>,
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self { exact: HashMap::new(), label: HashMap::new(), below: HashMap::new(), any: None }
    }
}

impl<T> HostMap<T> {
    /// Returns the value of a pattern, and inserts `new()` if there is none.
    pub fn entry(&mut self, host: &Host, new: impl FnOnce() -> T) -> &mut T {
        let (map, name) = match host {
            Host::Any => return self.any.get_or_insert_with(new),
            Host::Exact(name) => (&mut self.exact, name),
            Host::Label(parent) => (&mut self.label, parent),
            Host::Below(parent) => (&mut self.below, parent),
        };
        map.entry(name.clone()).or_insert_with(new)
    }

    /// The value of exactly this pattern.
    pub fn get(&self, host: &Host) -> Option<&T> {
        match host {
            Host::Any => self.any.as_ref(),
            Host::Exact(name) => self.exact.get(name),
            Host::Label(parent) => self.label.get(parent),
            Host::Below(parent) => self.below.get(parent),
        }
    }

    /// The values whose patterns match a lower-case name, the most specific pattern first.
    pub fn find<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        let parents = std::iter::successors(parent_of(name), |&name| parent_of(name));
        let label = parent_of(name).and_then(|parent| self.label.get(parent));
        let below = parents.filter_map(move |parent| self.below.get(parent));
        self.exact.get(name).into_iter().chain(label).chain(below).chain(&self.any)
    }

    pub fn is_empty(&self) -> bool {
        let named = [&self.exact, &self.label, &self.below];
        self.any.is_none() && named.iter().all(|map| map.is_empty())
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        let named = self.exact.values().chain(self.label.values());
        named.chain(self.below.values()).chain(&self.any)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let named = self.exact.values_mut().chain(self.label.values_mut());
        named.chain(self.below.values_mut()).chain(&mut self.any)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_pattern_comes_first() {
        let mut map = HostMap::default();
        for (host, value) in [
            (Host::Any, "any"),
            (Host::from_ingress("a.x.io"), "a.x.io"),
            (Host::from_ingress("*.x.io"), "*.x.io"),
            (Host::from_gateway("*.io"), "**.io"),
            (Host::from_gateway("*.x.io"), "**.x.io"),
        ] {
            map.entry(&host, || value);
        }
        let found = |name| map.find(name).copied().collect::<Vec<_>>().join(" ");
        assert_eq!(found("a.x.io"), "a.x.io *.x.io **.x.io **.io any");
        assert_eq!(found("b.a.x.io"), "**.x.io **.io any");
        assert_eq!(found("x.io"), "**.io any");
        assert_eq!(found(""), "any");
    }

    #[test]
    fn patterns_intersect_when_a_hostname_matches_both() {
        let intersect =
            |one: &str, two: &str| Host::from_gateway(one).intersects(&Host::from_gateway(two));
        assert!(
            intersect("", "a.io")
                && intersect("*.a.io", "x.a.io")
                && intersect("*.a.io", "*.b.a.io")
        );
        assert!(
            !intersect("*.a.io", "a.io")
                && !intersect("*.a.io", "*.ba.io")
                && !intersect("a.io", "b.io")
        );
        assert!(!Host::from_ingress("*.a.io").intersects(&Host::from_ingress("c.b.a.io")));
    }
}
