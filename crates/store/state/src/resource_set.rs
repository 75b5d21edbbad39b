//! The resources to encrypt: names with their group as `kubectl api-resources` shows them, and upstream's wildcards (`*.apps`
//! for a group, `*.` for the core group, `*.*` for everything).

use std::fmt;

use memchr::memmem;

/// A set of resources, given by names and wildcards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceSet(Vec<Pattern>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Pattern {
    /// A resource, and how its name is encoded in log entries.
    Name(String, Vec<u8>),
    /// All resources of a group, `.apps`.
    Group(String),
    Core,
    Everything,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "invalid resource {0:?}: expected a form such as `secrets`, `widgets.example.com`, `*.apps`, `*.` or `*.*`"
)]
pub struct InvalidResource(String);

impl Default for ResourceSet {
    /// Secrets.
    fn default() -> Self {
        Self::from_names(["secrets"])
    }
}

impl ResourceSet {
    /// The empty set. Encrypting it is what upstream calls the `identity` provider.
    pub const NONE: Self = Self(Vec::new());

    /// A set of names without wildcards.
    pub fn from_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self(names.into_iter().map(exactly).collect())
    }

    /// Parses names and wildcards.
    pub fn parse(names: &[String]) -> Result<Self, InvalidResource> {
        names.iter().map(|name| pattern(name)).collect::<Result<_, _>>().map(Self)
    }

    pub fn contains(&self, resource: &str) -> bool {
        self.0.iter().any(|pattern| match pattern {
            Pattern::Name(name, _) => name == resource,
            Pattern::Group(suffix) => {
                resource.find('.').is_some_and(|dot| resource[dot..] == **suffix)
            }
            Pattern::Core => !resource.contains('.'),
            Pattern::Everything => true,
        })
    }

    /// Whether a log entry may contain an object that must be encrypted. The name of an object's resource appears literally in
    /// the entry, even in a compressed one, so no such object is ever missed. An entry may be encrypted unnecessarily if it
    /// happens to contain these bytes.
    pub fn may_appear_in(&self, payload: &[u8]) -> bool {
        self.0.iter().any(|pattern| match pattern {
            Pattern::Name(_, needle) => memmem::find(payload, needle).is_some(),
            Pattern::Group(suffix) => memmem::find(payload, suffix.as_bytes()).is_some(),
            Pattern::Core | Pattern::Everything => true,
        })
    }

    /// The names; `None` if there are wildcards.
    pub fn names(&self) -> Option<Vec<&str>> {
        self.0
            .iter()
            .map(|pattern| match pattern {
                Pattern::Name(name, _) => Some(name.as_str()),
                _ => None,
            })
            .collect()
    }
}

impl fmt::Display for ResourceSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.0.iter().map(|pattern| match pattern {
            Pattern::Name(name, _) => name.clone(),
            Pattern::Group(suffix) => format!("*{suffix}"),
            Pattern::Core => "*.".to_owned(),
            Pattern::Everything => "*.*".to_owned(),
        });
        f.write_str(&names.collect::<Vec<_>>().join(","))
    }
}

fn exactly(name: &str) -> Pattern {
    // As postcard writes a string: its length, then its bytes.
    let needle = postcard::to_stdvec(name).expect("writing to memory cannot fail");
    Pattern::Name(name.to_owned(), needle)
}

fn pattern(text: &str) -> Result<Pattern, InvalidResource> {
    let is_label = |part: &str| {
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !part.is_empty() && part.len() <= 63 && part.bytes().all(plain)
    };
    let invalid = || InvalidResource(text.to_owned());
    match text {
        "*.*" => return Ok(Pattern::Everything),
        "*." => return Ok(Pattern::Core),
        _ => {}
    }
    let (resource, group) = match text.split_once('.') {
        Some((resource, group)) if group.split('.').all(is_label) => (resource, Some(group)),
        None => (text, None),
        Some(_) => return Err(invalid()),
    };
    match (resource, group) {
        ("*", Some(group)) => Ok(Pattern::Group(format!(".{group}"))),
        (resource, _) if is_label(resource) => Ok(exactly(text)),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_base::resources::ResourceId;

    use super::*;
    use crate::{Command, Header, Key, Op, Proposal};

    fn parse(names: &[&str]) -> ResourceSet {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        ResourceSet::parse(&names).unwrap()
    }

    fn entry(resource: &str) -> Vec<u8> {
        let op = Op::Create {
            key: Key::new(ResourceId::new(resource), "default", "x"),
            header: Header::default(),
            bytes: Bytes::from_static(b"{}"),
        };
        let proposals = vec![Proposal::batch(vec![op])];
        Command::Batch { proposals }.encode()
    }

    #[test]
    fn names_and_wildcards_match_resources_and_log_entries() {
        for (names, inside, outside) in [
            (&["secrets"][..], &["secrets"][..], &["pods", "secrets.example.com"][..]),
            (&["widgets.example.com", "pods"], &["widgets.example.com", "pods"], &["widgets"]),
            (&["*.apps"], &["deployments.apps"], &["pods", "x.myapps", "x.apps.example.com"]),
            (&["*."], &["pods", "secrets"], &["deployments.apps"]),
            (&["*.*"], &["pods", "deployments.apps"], &[]),
            (&[], &[], &["secrets"]),
        ] {
            let resources = parse(names);
            for resource in inside {
                assert!(resources.contains(resource), "{names:?} {resource}");
                assert!(resources.may_appear_in(&entry(resource)), "{names:?} {resource}");
            }
            for resource in outside {
                assert!(!resources.contains(resource), "{names:?} {resource}");
            }
            assert_eq!(resources.to_string(), names.join(","));
        }
        assert!(!parse(&["secrets"]).may_appear_in(&entry("pods")));
    }

    #[test]
    fn invalid_names_are_rejected_and_quoted() {
        for bad in ["", "Secrets", "secrets.", ".apps", "*", "a..b", "*.*.*", "se crets", "**.apps"]
        {
            let error = ResourceSet::parse(&[bad.to_owned()]).unwrap_err().to_string();
            assert!(error.contains(&format!("{bad:?}")), "{error}");
        }
    }
}
