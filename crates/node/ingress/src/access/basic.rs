//! HTTP basic authentication (RFC 7617).
//!
//! Password hashes are slow on purpose, and anyone can make the proxy compute them. Three measures
//! limit the cost:
//!
//! - Hashes are computed on blocking threads, only a few at a time.
//! - Each client can have only one hash computed at a time.
//! - Correct passwords are remembered.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::header::{self, HeaderMap};
use http::{Response, StatusCode};
use kontiki_base::fair_quota::{Quota, client_key};
use kontiki_base::keyed_semaphore::KeyedSemaphore;
use kontiki_routes::policy::BasicAuth;
use parking_lot::Mutex;
use ring::digest;
use tokio::sync::Semaphore;

use super::password;
use crate::error::Cause;
use crate::filters::set_header;
use crate::response::{Body, fail, respond};

const MAX_RUNNING: usize = 2;
/// The maximum number of requests that wait for a hash. Further requests get a 503, unless their
/// password is remembered.
const MAX_WAITING: u64 = 1024;
/// The maximum number of remembered passwords. At the limit, the passwords of the namespace with
/// the most entries are forgotten.
const MAX_REMEMBERED: usize = 4096;
/// The longest password, as in `htpasswd`. A limit is needed because the time of SHA-crypt grows
/// with the square of the length.
const MAX_PASSWORD_BYTES: usize = 256;

pub struct PasswordChecker {
    /// The remembered passwords of each namespace. An entry is the digest of the password together
    /// with its hash, so changing the hash invalidates the entry.
    correct: Mutex<HashMap<String, HashSet<Vec<u8>>>>,
    running: Arc<Semaphore>,
    /// Lets each client wait for only one hash at a time. A client's flood of guesses then delays
    /// another client by a single hash.
    turns: KeyedSemaphore<IpAddr, 1>,
    /// Similarly keeps a namespace with slow hashes and many clients from delaying other
    /// namespaces.
    namespace_turns: KeyedSemaphore<String, MAX_RUNNING>,
    waiting: Arc<Quota>,
}

impl Default for PasswordChecker {
    fn default() -> Self {
        Self {
            correct: Mutex::default(),
            running: Arc::new(Semaphore::new(MAX_RUNNING)),
            turns: KeyedSemaphore::default(),
            namespace_turns: KeyedSemaphore::default(),
            waiting: Quota::new(MAX_WAITING),
        }
    }
}

impl PasswordChecker {
    /// Fails with a challenge unless the request has the password of one of the users.
    pub async fn check(
        &self,
        auth: &BasicAuth,
        client: IpAddr,
        namespace: &str,
        headers: &HeaderMap,
    ) -> Result<(), Response<Body>> {
        let (user, password) = credentials(headers).ok_or_else(|| challenge(auth))?;
        let hash = auth.users.get(&user).ok_or_else(|| challenge(auth))?.clone();
        let pair = [&hash.len().to_be_bytes(), hash.as_bytes(), &password].concat();
        let fingerprint = digest::digest(&digest::SHA256, &pair).as_ref().to_vec();
        let is_remembered =
            || self.correct.lock().get(namespace).is_some_and(|it| it.contains(&fingerprint));
        if is_remembered() {
            return Ok(());
        }
        let busy = || fail(Cause::PasswordsBusy);
        let mut waiting = self.waiting.share(Some(client)).of(namespace);
        waiting.resize(1).map_err(|_| busy())?;
        let of_client = self.turns.acquire(client_key(client)).await;
        let turn = (of_client, self.namespace_turns.acquire(namespace.to_owned()).await);
        let running = Arc::clone(&self.running).acquire_owned().await.map_err(|_| busy())?;
        // Check again after the wait. A browser sends many requests at once, and another of them
        // may have verified the password meanwhile.
        if is_remembered() {
            return Ok(());
        }
        // The blocking task holds the permits, because the computation continues if the client
        // disconnects.
        let verified = tokio::task::spawn_blocking(move || {
            (password::verify(&password, &hash), running, turn)
        });
        let Ok((true, _running, _turn)) = verified.await else {
            return Err(challenge(auth));
        };
        self.remember(namespace, fingerprint);
        Ok(())
    }

    fn remember(&self, namespace: &str, fingerprint: Vec<u8>) {
        let mut correct = self.correct.lock();
        if correct.values().map(HashSet::len).sum::<usize>() >= MAX_REMEMBERED
            && let Some(largest) = correct.iter().max_by_key(|it| it.1.len()).map(|it| it.0.clone())
        {
            correct.remove(&largest);
        }
        correct.entry(namespace.to_owned()).or_default().insert(fingerprint);
    }
}

fn credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (_, encoded) =
        value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let user = &decoded[..colon];
    let password = &decoded[colon + 1..];
    let user = String::from_utf8_lossy(user).into_owned();
    (password.len() <= MAX_PASSWORD_BYTES).then(|| (user, password.to_vec()))
}

fn challenge(auth: &BasicAuth) -> Response<Body> {
    let mut response =
        respond(StatusCode::UNAUTHORIZED, "a valid user name and password are required");
    let realm = auth.realm.replace('\\', "\\\\").replace('"', "\\\"");
    set_header(response.headers_mut(), "www-authenticate", &format!("Basic realm=\"{realm}\""));
    response
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn flood_of_one_client_does_not_hold_up_another() {
        let checker = PasswordChecker::default();
        let users = [("ann".to_owned(), "{PLAIN}pw".to_owned())].into();
        let auth = BasicAuth { realm: String::new(), users };
        let mut headers = HeaderMap::new();
        set_header(&mut headers, "authorization", "Basic YW5uOnB3");
        let [flooder, other] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        // The flooder's first hash never ends.
        let _turn = checker.turns.acquire(flooder).await;
        let mut flood: Vec<_> = (0..MAX_WAITING)
            .map(|_| Box::pin(checker.check(&auth, flooder, "d", &headers)))
            .collect();
        flood.retain_mut(|check| check.as_mut().now_or_never().is_none());
        assert_eq!(flood.len() as u64, MAX_WAITING * 3 / 4);
        assert!(checker.check(&auth, other, "d", &headers).await.is_ok());
    }

    #[tokio::test]
    async fn slow_hashes_of_one_namespace_do_not_hold_up_another() {
        let checker = PasswordChecker::default();
        let users = [("ann".to_owned(), "{PLAIN}pw".to_owned())].into();
        let auth = BasicAuth { realm: String::new(), users };
        let mut headers = HeaderMap::new();
        set_header(&mut headers, "authorization", "Basic YW5uOnB3");
        let check = |client: u32, namespace| {
            let check = checker.check(&auth, client.to_be_bytes().into(), namespace, &headers);
            Box::pin(tokio::task::unconstrained(check))
        };
        let running = checker.running.acquire_many(MAX_RUNNING as u32).await.unwrap();
        let mut flood = Vec::from_iter((1..=MAX_WAITING as u32).map(|client| check(client, "red")));
        flood.retain_mut(|check| check.now_or_never().is_none());
        assert_eq!(flood.len() as u64, MAX_WAITING * 7 / 8);
        let mut other = check(0, "blue");
        assert!(other.as_mut().now_or_never().is_none());
        // The other namespace's turn comes right after the first request of the flood.
        drop((running, flood.remove(0)));
        assert!(other.await.is_ok());
    }

    #[tokio::test]
    async fn passwords_of_one_namespace_do_not_displace_those_of_another() {
        let checker = PasswordChecker::default();
        let is_admitted = async |namespace: &str, password: usize| {
            let users = [("ann".to_owned(), format!("{{PLAIN}}{password}"))].into();
            let auth = BasicAuth { realm: String::new(), users };
            let mut headers = HeaderMap::new();
            let encoded = STANDARD_NO_PAD.encode(format!("ann:{password}"));
            set_header(&mut headers, "authorization", &format!("Basic {encoded}"));
            checker.check(&auth, [192, 0, 2, 1].into(), namespace, &headers).await.is_ok()
        };
        assert!(is_admitted("blue", 0).await);
        for password in 1..=MAX_REMEMBERED {
            assert!(is_admitted("red", password).await);
        }
        // No more hashes can be computed, so only remembered passwords are accepted.
        checker.running.close();
        assert!(is_admitted("blue", 0).await);
        assert!(!is_admitted("red", 1).await);
    }
}
