//! Authentication: client certificates (verified by the TLS layer), bearer tokens from a reloadable list, tokens of
//! ServiceAccounts, and ID tokens of OIDC providers.
//!
//! Anonymous requests are refused. REST and gRPC make an exception for health checks.

mod oidc;

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::status::{Reason, Status};
pub use oidc::{ConfigError, OidcIssuers};
use parking_lot::RwLock;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::options::User;
use crate::revocation::Issuance;
use crate::server::ApiServer;

/// The client certificate of a connection. The listener attaches it to every request of the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCert(pub Arc<ClientCert>);

impl PeerCert {
    /// Reads a certificate in DER that the TLS layer has verified.
    pub fn new(der: Bytes) -> Self {
        let holder = Holder::read(&der);
        Self(Arc::new(ClientCert { der, holder }))
    }
}

/// A client certificate and what it says, read once: a connection has one, and many requests.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientCert {
    /// As it came.
    pub der: Bytes,
    /// None when it is malformed or names nobody.
    pub(crate) holder: Option<Holder>,
}

/// The user that a certificate identifies, and its period of validity.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) user: User,
    /// In seconds since 1970.
    pub(crate) validity: RangeInclusive<i64>,
    pub(crate) issuance: Issuance,
}

/// What a request brings to show who sends it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// The TLS client certificate.
    pub cert: Option<&'a ClientCert>,
    /// The bearer token, from the `Authorization` header or its equivalent for WebSockets.
    pub bearer: Option<&'a str>,
}

/// A token list that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("token list, line {line}: expected token,user,uid[,\"group1,group2\"]")]
pub struct TokensError {
    /// The malformed line, from 1.
    pub line: usize,
}

/// Accepted bearer tokens. The list can be reloaded at any time. Only hashes are stored, so that the time of a lookup reveals
/// nothing about the tokens.
#[derive(Debug, Default)]
pub struct Tokens(RwLock<HashMap<[u8; 32], User>>);

impl Tokens {
    /// Replaces the list by a CSV file's content: `token,user,uid,"group1,group2"` a line.
    pub fn load(&self, csv: &str) -> Result<(), TokensError> {
        let mut users = HashMap::new();
        for (at, line) in csv.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (token, user) = parse_line(line).ok_or(TokensError { line: at + 1 })?;
            users.insert(digest(token), user);
        }
        *self.0.write() = users;
        Ok(())
    }

    /// Adds one token.
    pub fn insert(&self, token: &str, user: User) {
        self.0.write().insert(digest(token), user);
    }

    fn find(&self, token: &str) -> Option<User> {
        self.0.read().get(&digest(token)).cloned()
    }
}

fn digest(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

fn parse_line(line: &str) -> Option<(&str, User)> {
    // An open quote is the mark of a line that was cut off.
    if line.matches('"').count() % 2 == 1 {
        return None;
    }
    // Spreadsheets may quote every column.
    let mut columns = line.splitn(4, ',').map(|it| it.trim().trim_matches('"'));
    let (token, name, uid) = (columns.next()?, columns.next()?, columns.next()?);
    if token.is_empty() || name.is_empty() {
        return None;
    }
    let groups = columns.next().unwrap_or_default();
    let groups = groups
        .split(',')
        .map(str::trim)
        .filter(|group| !group.is_empty());
    let groups = groups.map(str::to_owned).collect();
    Some((
        token,
        User {
            name: name.to_owned(),
            uid: uid.to_owned(),
            groups,
            ..User::default()
        },
    ))
}

impl ApiServer {
    /// Identifies the user; 401 if that fails.
    pub fn authenticate(&self, credentials: Credentials<'_>) -> Result<User, Status> {
        let unauthorized = || Status::new(Reason::Unauthorized, "Unauthorized");
        let from_cert = credentials.cert.map(|cert| self.user_of_checked_cert(cert));
        let from_token = || {
            let token = credentials.bearer?.trim();
            let audiences = self.options().issuer.audiences();
            self.user_of_token(token, audiences).map(|(user, _)| user)
        };
        let user = match from_cert {
            Some(Ok(user)) => user,
            Some(Err(refusal)) => from_token().ok_or(refusal)?,
            None => from_token().ok_or_else(unauthorized)?,
        };
        Ok(authenticated(user))
    }

    /// Like `authenticate`, but before refusing a token that this cluster has issued, it catches up and tries again: its
    /// account or the pod that it is bound to may be missing because this replica lags. Likewise, it fetches an OIDC provider's
    /// keys again before refusing a signature.
    pub async fn authenticate_surely(&self, credentials: Credentials<'_>) -> Result<User, Status> {
        let first = self.authenticate(credentials);
        let bearer = credentials.bearer.map(str::trim);
        let may_lag = || bearer.is_some_and(|token| self.is_signed_here(token));
        if first.is_err() && may_lag() && self.is_up_to_date(&User::default()).await {
            return self.authenticate(credentials);
        }
        if let Some(token) = bearer.filter(|_| first.is_err())
            && self
                .options()
                .oidc
                .refresh_keys_for(token, self.now_unix_ms())
                .await
        {
            return self.authenticate(credentials);
        }
        first
    }

    /// The user of a token, and those of the requested audiences for which the token is valid.
    pub(crate) fn user_of_token(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Option<(User, Vec<String>)> {
        let listed = self.options().tokens.find(token);
        let listed = listed.and_then(|user| self.for_this_api(user, audiences));
        let found = listed.or_else(|| self.user_of_service_account_token(token, audiences));
        let found = found.or_else(|| {
            let user = self.options().oidc.verify(token, self.now_unix_ms())?;
            self.for_this_api(user.ok()?, audiences)
        });
        found.map(|(user, audiences)| (authenticated(user), audiences))
    }
}

/// Adds the group `system:authenticated` to a user.
fn authenticated(mut user: User) -> User {
    let group = "system:authenticated";
    if !user.is_in(group) {
        user.groups.push(group.to_owned());
    }
    user
}

/// The user that a certificate identifies, unless the certificate has expired, which is possible on connections that have been
/// open for long.
pub fn user_of_cert(cert: &ClientCert, now_unix_ms: u64) -> Option<User> {
    let holder = cert.holder.as_ref()?;
    let now = i64::try_from(now_unix_ms / 1000).ok()?;
    let is_valid = holder.validity.contains(&now);
    is_valid.then(|| holder.user.clone())
}

impl Holder {
    /// The subject's CN and Os.
    fn read(der: &[u8]) -> Option<Self> {
        let (_, cert) = X509Certificate::from_der(der).ok()?;
        let subject = cert.subject();
        // If there are several names, the last one counts, as in Go. Certificate requests are checked in the same way.
        let name = subject.iter_common_name().last()?.as_str().ok()?.to_owned();
        let groups = subject
            .iter_organization()
            .filter_map(|o| o.as_str().ok())
            .map(str::to_owned);
        let validity = cert.validity();
        (!name.is_empty()).then(|| Self {
            user: User {
                name,
                groups: groups.collect(),
                ..User::default()
            },
            validity: validity.not_before.timestamp()..=validity.not_after.timestamp(),
            issuance: Issuance::of(&cert),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_names_its_holder_while_it_is_valid() {
        let mut params = rcgen::CertificateParams::default(); // valid from 1975 on
        let subject = &mut params.distinguished_name;
        subject.push(rcgen::DnType::CommonName, "root");
        // A second name has to come by its number: one by its word takes the place of the first.
        subject.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "ann");
        subject.push(rcgen::DnType::OrganizationName, "dev");
        let key = rcgen::KeyPair::generate().unwrap();
        let signed = params.self_signed(&key).unwrap();
        let PeerCert(cert) = PeerCert::new(Bytes::copy_from_slice(signed.der()));
        let ann = user_of_cert(&cert, crate::testing::NOW_UNIX_MS).unwrap();
        assert_eq!(ann.name, "ann");
        assert_eq!(ann.groups, ["dev"]);
        assert_eq!(user_of_cert(&cert, 0), None);
        let PeerCert(malformed) = PeerCert::new(Bytes::from_static(b"x"));
        assert_eq!(user_of_cert(&malformed, crate::testing::NOW_UNIX_MS), None);
    }

    #[test]
    fn token_lists_are_read_replaced_and_refused_by_line() {
        let tokens = Tokens::default();
        tokens
            .load("# staff\nt1,ann,u1,\"dev,ops\"\nt2, bob ,u2\n")
            .unwrap();
        let ann = tokens.find("t1").unwrap();
        assert_eq!((ann.name.as_str(), ann.uid.as_str()), ("ann", "u1"));
        assert_eq!(ann.groups, ["dev", "ops"]);
        assert_eq!(tokens.find("t2").unwrap().groups, Vec::<String>::new());
        assert_eq!(
            tokens.load("t3,cy,u3\nnonsense"),
            Err(TokensError { line: 2 })
        );
        assert!(tokens.find("t1").is_some(), "a bad list replaces nothing");
        let cut_off = tokens.load("t3,cy,u3,\"dev,op");
        assert_eq!(cut_off, Err(TokensError { line: 1 }));
        tokens.load("\"t3\",\"cy\",\"u3\"\r\n").unwrap();
        assert_eq!(tokens.find("t3").unwrap().name, "cy");
        assert!(tokens.find("t1").is_none());
    }
}
