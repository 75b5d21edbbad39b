//! HTTP basic authentication (RFC 7617).
//!
//! Password hashes are slow on purpose, and anyone can make the proxy compute them. So they run
//! outside of the agent's asynchronous threads, few at a time, and correct passwords are
//! remembered.

use std::collections::HashSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::header::{self, HeaderMap};
use http::{Response, StatusCode};
use kontiki_routes::policy::BasicAuth;
use parking_lot::Mutex;
use ring::digest;
use tokio::sync::Semaphore;

use super::password;
use crate::filters::set_header;
use crate::response::{Body, respond};

const MAX_RUNNING: usize = 2;
/// Beyond this many waiting requests, those whose passwords are not remembered get a 503.
const MAX_WAITING: usize = 1024;
/// When this many correct passwords are remembered, all are forgotten.
const MAX_REMEMBERED: usize = 4096;
/// `htpasswd` accepts no longer password, and SHA-crypt's time grows with the square of the length.
const MAX_PASSWORD_BYTES: usize = 256;

pub struct PasswordChecker {
    /// Digests of a hash together with its password. A changed hash therefore invalidates its
    /// entry.
    correct: Mutex<HashSet<Vec<u8>>>,
    running: Arc<Semaphore>,
    waiting: Semaphore,
}

impl Default for PasswordChecker {
    fn default() -> Self {
        Self {
            correct: Mutex::default(),
            running: Arc::new(Semaphore::new(MAX_RUNNING)),
            waiting: Semaphore::new(MAX_WAITING),
        }
    }
}

impl PasswordChecker {
    /// Fails with a challenge unless the request has the password of one of the users.
    pub async fn check(&self, auth: &BasicAuth, headers: &HeaderMap) -> Result<(), Response<Body>> {
        let (user, password) = credentials(headers).ok_or_else(|| challenge(auth))?;
        let hash = auth.users.get(&user).ok_or_else(|| challenge(auth))?.clone();
        let pair = [&hash.len().to_be_bytes(), hash.as_bytes(), &password].concat();
        let fingerprint = digest::digest(&digest::SHA256, &pair).as_ref().to_vec();
        let is_remembered = || self.correct.lock().contains(&fingerprint);
        if is_remembered() {
            return Ok(());
        }
        let busy =
            || respond(StatusCode::SERVICE_UNAVAILABLE, "too many passwords are being checked");
        let _waiting = self.waiting.try_acquire().map_err(|_| busy())?;
        let running = Arc::clone(&self.running).acquire_owned().await.map_err(|_| busy())?;
        // A browser sends many requests at once, and one of the others may have finished in the
        // meantime.
        if is_remembered() {
            return Ok(());
        }
        // The blocking task holds the permit, because the computation continues if the client
        // disconnects.
        let verified =
            tokio::task::spawn_blocking(move || (password::verify(&password, &hash), running));
        let Ok((true, _running)) = verified.await else {
            return Err(challenge(auth));
        };
        let mut correct = self.correct.lock();
        if correct.len() >= MAX_REMEMBERED {
            correct.clear();
        }
        correct.insert(fingerprint);
        Ok(())
    }
}

fn credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (_, encoded) =
        value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (user, password) = (&decoded[..colon], &decoded[colon + 1..]);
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
