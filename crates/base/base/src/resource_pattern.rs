//! Patterns of resources, as in `encryption-resources`: either a name with its group, as
//! `kubectl api-resources` shows it, or one of upstream's wildcards.

use std::fmt;
use std::str::FromStr;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResourcePattern {
    /// One resource, such as `widgets.example.com`.
    Name(String),
    /// All resources of a group, such as `*.apps`. Holds their suffix, `.apps`.
    Group(String),
    /// The core group, `*.`.
    Core,
    /// `*.*`.
    Everything,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "invalid resource {0:?}: expected a form such as `secrets`, `widgets.example.com`, `*.apps`, `*.` or `*.*`"
)]
pub struct InvalidResource(String);

impl ResourcePattern {
    pub fn matches(&self, resource: &str) -> bool {
        match self {
            Self::Name(name) => name == resource,
            Self::Group(suffix) => {
                resource.find('.').is_some_and(|dot| resource[dot..] == **suffix)
            }
            Self::Core => !resource.contains('.'),
            Self::Everything => true,
        }
    }
}

impl FromStr for ResourcePattern {
    type Err = InvalidResource;

    fn from_str(text: &str) -> Result<Self, InvalidResource> {
        let is_label = |part: &str| {
            let plain =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            !part.is_empty() && part.len() <= 63 && part.bytes().all(plain)
        };
        let invalid = || InvalidResource(text.to_owned());
        match text {
            "*.*" => return Ok(Self::Everything),
            "*." => return Ok(Self::Core),
            _ => {}
        }
        let (resource, group) = match text.split_once('.') {
            Some((resource, group)) if group.split('.').all(is_label) => (resource, Some(group)),
            None => (text, None),
            Some(_) => return Err(invalid()),
        };
        match (resource, group) {
            ("*", Some(group)) => Ok(Self::Group(format!(".{group}"))),
            (resource, _) if is_label(resource) => Ok(Self::Name(text.to_owned())),
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Group(suffix) => write!(f, "*{suffix}"),
            Self::Core => f.write_str("*."),
            Self::Everything => f.write_str("*.*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected_and_quoted() {
        for bad in ["", "Secrets", "secrets.", ".apps", "*", "a..b", "*.*.*", "se crets", "**.apps"]
        {
            let error = bad.parse::<ResourcePattern>().unwrap_err().to_string();
            assert!(error.contains(&format!("{bad:?}")), "{error}");
        }
    }
}
