//! Deprecated node labels, and the warnings for their use.

/// The release that deprecated a beta label, and the label that replaces it.
pub fn successor(key: &str) -> Option<(&'static str, &'static str)> {
    Some(match key {
        "beta.kubernetes.io/arch" => ("v1.14", "kubernetes.io/arch"),
        "beta.kubernetes.io/os" => ("v1.14", "kubernetes.io/os"),
        "failure-domain.beta.kubernetes.io/region" => ("v1.17", "topology.kubernetes.io/region"),
        "failure-domain.beta.kubernetes.io/zone" => ("v1.17", "topology.kubernetes.io/zone"),
        "beta.kubernetes.io/instance-type" => ("v1.17", "node.kubernetes.io/instance-type"),
        _ => return None,
    })
}

/// The deprecation message for a node label, if it is deprecated.
pub fn message(key: &str) -> Option<String> {
    if key == "node-role.kubernetes.io/master" {
        return Some("use \"node-role.kubernetes.io/control-plane\" instead".to_owned());
    }
    let (version, instead) = successor(key)?;
    Some(format!("deprecated since {version}; use \"{instead}\" instead"))
}

/// The warning for a deprecated node label used at `path`.
pub fn warning(path: &str, key: &str) -> Option<String> {
    message(key).map(|message| format!("{path}: {message}"))
}
