//! ServiceAccounts as users: user names and groups, issuing tokens, and authenticating with those
//! tokens.
//!
//! A token is a JWT, signed with ES256 by a key that all replicas share. It is valid while its
//! ServiceAccount exists, and the Pod, Secret or Node that it may be bound to. Issuing a token
//! stores nothing.

mod authenticate;
mod claims;
mod issuer;
mod jwt;
mod legacy;
mod request;

pub(crate) use issuer::ISSUER;
pub use issuer::{KeyError, TokenIssuer};

/// The prefix of ServiceAccount user names.
pub(crate) const PREFIX: &str = "system:serviceaccount:";
/// The group of all ServiceAccounts.
const ALL: &str = "system:serviceaccounts";

/// The user name of a ServiceAccount.
pub(crate) fn username(namespace: &str, name: &str) -> String {
    format!("{PREFIX}{namespace}:{name}")
}

/// The namespace and name of a ServiceAccount, from its user name.
pub(crate) fn split_username(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(PREFIX)?.split_once(':')?;
    let is_valid = kontiki_apimachinery::names::name_is_dns_label(namespace, false).is_empty()
        && kontiki_apimachinery::names::name_is_dns_subdomain(name, false).is_empty();
    is_valid.then_some((namespace, name))
}

/// The name under which the limits of a user are counted. All ServiceAccounts of a namespace are
/// counted together; otherwise, a user could exceed limits by creating more of them.
pub fn limit_key(user: &str) -> &str {
    let of_namespace = split_username(user).and_then(|_| user.rsplit_once(':'));
    of_namespace.map_or(user, |(all, _)| all)
}

/// The groups of the ServiceAccounts of a namespace.
pub(crate) fn groups(namespace: &str) -> Vec<String> {
    vec![ALL.to_owned(), format!("{ALL}:{namespace}")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn username_round_trips() {
        let name = username("default", "web.a");
        assert_eq!(split_username(&name), Some(("default", "web.a")));
        assert_eq!(limit_key(&name), "system:serviceaccount:default");
        for invalid in [
            "jane",
            "system:serviceaccount:x",
            "system:serviceaccount:a:B",
            "system:serviceaccount::x",
        ] {
            assert_eq!(split_username(invalid), None, "{invalid}");
            assert_eq!(limit_key(invalid), invalid);
        }
    }
}
