//! Determines which node is calling, from its certificate alone. Administrators may act for any node, because they could change
//! everything that a node can. So one connection can carry the sessions of many hollow nodes.

use kontiki_apiserver::authn::{PeerCert, user_of_cert};
use tonic::{Request, Status};

const USER_PREFIX: &str = "system:node:";
const GROUP: &str = "system:nodes";
const MASTERS: &str = "system:masters";

/// Who opened a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The node of this name.
    Node(String),
    /// A user with all rights.
    Administrator,
}

/// The caller, according to the client certificate of the connection.
pub(crate) fn caller<T>(request: &Request<T>, now_unix_ms: u64) -> Result<Caller, Status> {
    let cert = request.extensions().get::<PeerCert>();
    let cert =
        cert.ok_or_else(|| Status::unauthenticated("a node's client certificate is needed"))?;
    let user = user_of_cert(&cert.0, now_unix_ms)
        .ok_or_else(|| Status::unauthenticated("the client certificate is malformed or expired"))?;
    caller_of_user(&user.name, &user.groups)
}

fn caller_of_user(name: &str, groups: &[String]) -> Result<Caller, Status> {
    let is_in = |wanted: &str| groups.iter().any(|group| group == wanted);
    let node = name
        .strip_prefix(USER_PREFIX)
        .filter(|node| !node.is_empty());
    match node {
        Some(node) if is_in(GROUP) => Ok(Caller::Node(node.to_owned())),
        _ if is_in(MASTERS) => Ok(Caller::Administrator),
        _ => Err(Status::permission_denied(format!(
            "certificate of {name:?} is no node's: CN {USER_PREFIX}NAME and O {GROUP} are needed"
        ))),
    }
}

impl Caller {
    /// Refuses a node that speaks for another one.
    pub(crate) fn must_be(&self, claimed: &str) -> Result<(), Status> {
        match self {
            Self::Node(certified) if certified != claimed => Err(Status::permission_denied(
                format!("certificate of node {certified:?} cannot speak for node {claimed:?}"),
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_nodes_own_certificate_names_it() {
        let nodes = [GROUP.to_owned()];
        let n1 = caller_of_user("system:node:n1", &nodes).unwrap();
        assert_eq!(n1, Caller::Node("n1".to_owned()));
        let masters = [MASTERS.to_owned()];
        let administrator = caller_of_user("kubernetes-admin", &masters).unwrap();
        assert!(administrator.must_be("n1").is_ok());
        for (name, groups) in [
            ("system:node:n1", &[][..]),
            ("kubernetes-admin", &nodes),
            ("system:node:", &nodes),
        ] {
            let refused = caller_of_user(name, groups).unwrap_err();
            assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{name}");
        }
        assert!(n1.must_be("n1").is_ok());
        assert!(n1.must_be("n2").unwrap_err().message().contains("\"n2\""));
        let bare = caller(&Request::new(()), 0).unwrap_err();
        assert_eq!(bare.code(), tonic::Code::Unauthenticated);
    }
}
