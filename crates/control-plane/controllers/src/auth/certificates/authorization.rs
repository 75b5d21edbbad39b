//! Whether RBAC allows the requester of a certificate to have it approved automatically. Only
//! cluster-wide bindings count.

use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Subject};
use kontiki_policy::rbac::{RequestAttributes, allows};

use crate::framework::prelude::*;

/// The group whose members bypass authorization.
const MASTERS: &str = "system:masters";

/// Whether a ClusterRoleBinding grants the user this access.
pub(super) fn is_allowed(
    view: &View<'_>,
    user: &str,
    groups: &[String],
    ask: &RequestAttributes<'_>,
) -> Result<bool, Error> {
    if groups.iter().any(|group| group == MASTERS) {
        return Ok(true);
    }
    for binding in view.list_decodable::<ClusterRoleBinding>(None) {
        let mut subjects = binding.subjects.iter().flatten();
        if !subjects.any(|subject| subject_matches(subject, user, groups)) {
            continue;
        }
        let role = view.get::<ClusterRole>("", &binding.role_ref.name)?;
        let rules = role.iter().flat_map(|role| role.rules.iter().flatten());
        if rules.into_iter().any(|rule| allows(rule, ask)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn subject_matches(subject: &Subject, user: &str, groups: &[String]) -> bool {
    match subject.kind.as_str() {
        "User" => subject.name == user,
        "Group" => groups.contains(&subject.name),
        "ServiceAccount" => {
            let namespace = subject.namespace.as_deref().unwrap_or_default();
            let account = user.strip_prefix("system:serviceaccount:");
            account.and_then(|account| account.split_once(':'))
                == Some((namespace, subject.name.as_str()))
        }
        _ => false,
    }
}
