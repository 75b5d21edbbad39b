//! Determines which node is calling, from its certificate alone. Administrators may act for any
//! node, because they could change everything that a node can. So one connection can carry the
//! sessions of many hollow nodes.

use kontiki_apiserver::authn::{PeerCert, user_of_cert};
use tonic::{Request, Status};

const USER_PREFIX: &str = "system:node:";
const GROUP: &str = "system:nodes";
const MASTERS: &str = "system:masters";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Caller {
    Node(String),
    /// A member of `system:masters`.
    Administrator,
}

/// The caller, according to the client certificate of the connection.
pub(crate) fn caller<T>(request: &Request<T>, now_unix_ms: u64) -> Result<Caller, Status> {
    let cert = request
        .extensions()
        .get::<PeerCert>()
        .ok_or_else(|| Status::unauthenticated("a node client certificate is required"))?;
    let user = user_of_cert(&cert.0, now_unix_ms)
        .ok_or_else(|| Status::unauthenticated("the client certificate is malformed or expired"))?;
    caller_of_user(&user.name, &user.groups)
}

fn caller_of_user(name: &str, groups: &[String]) -> Result<Caller, Status> {
    let is_in = |name: &str| groups.iter().any(|group| group == name);
    match name.strip_prefix(USER_PREFIX) {
        Some(node) if !node.is_empty() && is_in(GROUP) => Ok(Caller::Node(node.to_owned())),
        _ if is_in(MASTERS) => Ok(Caller::Administrator),
        _ => Err(Status::permission_denied(format!(
            "{name:?} is not a node: the certificate must have CN {USER_PREFIX}NAME and O {GROUP}"
        ))),
    }
}

impl Caller {
    /// Fails if a node claims to be another node.
    pub(crate) fn authorize(&self, claimed: &str) -> Result<(), Status> {
        match self {
            Self::Node(certified) if certified != claimed => Err(Status::permission_denied(
                format!("the certificate of node {certified:?} is not valid for node {claimed:?}"),
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_identity_comes_from_its_certificate() {
        let nodes = [GROUP.to_owned()];
        let n1 = caller_of_user("system:node:n1", &nodes).unwrap();
        assert_eq!(n1, Caller::Node("n1".to_owned()));
        let masters = [MASTERS.to_owned()];
        let administrator = caller_of_user("kubernetes-admin", &masters).unwrap();
        assert!(administrator.authorize("n1").is_ok());
        for (name, groups) in
            [("system:node:n1", &[][..]), ("kubernetes-admin", &nodes), ("system:node:", &nodes)]
        {
            let refused = caller_of_user(name, groups).unwrap_err();
            assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{name}");
        }
        assert!(n1.authorize("n1").is_ok());
        assert!(n1.authorize("n2").unwrap_err().message().contains("\"n2\""));
        let bare = caller(&Request::new(()), 0).unwrap_err();
        assert_eq!(bare.code(), tonic::Code::Unauthenticated);
    }
}
