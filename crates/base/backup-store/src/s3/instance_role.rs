//! The temporary credentials of an EC2 instance's role, from version 2 of the instance metadata
//! service (IMDSv2).
//!
//! Unlike Amazon's SDKs, Kontiki calls the service only if it is configured to. A forgotten access
//! key is then an error at the start, and no machine calls a metadata address by accident.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method};
use kontiki_base::clock::SharedClock;
use kontiki_outbound::{Proxies, Trust, direct, read_body};
use rusty_s3::Credentials;
use serde::Deserialize;
use tokio::sync::Mutex;
use url::Url;

pub(super) const ENDPOINT_VARIABLE: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
const DEFAULT_ENDPOINT: &str = "http://169.254.169.254";
const ROLES: &str = "latest/meta-data/iam/security-credentials/";
/// EC2 offers new credentials at least this long before the old ones expire.
const REFRESH_MARGIN_MS: u64 = 5 * 60 * 1000;
/// The timeout for all three requests of a refresh.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);
const TOKEN_LIFETIME_S: u32 = 60;
const RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct InstanceRole {
    endpoint: Url,
    clock: SharedClock,
    cached: Mutex<Option<Cached>>,
}

struct Cached {
    credentials: Credentials,
    expires_unix_ms: u64,
    refresh_unix_ms: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    access_key_id: String,
    secret_access_key: String,
    token: String,
    expiration: String,
}

impl InstanceRole {
    /// Validates the settings. It does not contact the service.
    pub(super) fn new(var: impl Fn(&str) -> Option<String>, clock: SharedClock) -> Result<Self> {
        ensure!(
            !var("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")),
            "no access key for S3, and AWS_EC2_METADATA_DISABLED forbids the use of the instance \
             role"
        );
        let endpoint = var(ENDPOINT_VARIABLE).unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned());
        let invalid = format!("invalid {ENDPOINT_VARIABLE}: expected an http:// URL");
        let endpoint = format!("{}/", endpoint.trim().trim_end_matches('/'));
        let endpoint = Url::parse(&endpoint).context(invalid.clone())?;
        ensure!(matches!(endpoint.scheme(), "http" | "https"), invalid);
        Ok(Self { endpoint, clock, cached: Mutex::default() })
    }

    /// The current credentials. While the service is down, the last ones are used until they
    /// expire.
    pub(super) async fn credentials(&self) -> Result<Credentials> {
        let mut cached = self.cached.lock().await;
        if let Some(fresh) = cached.as_ref().filter(|it| self.clock.unix_ms() < it.refresh_unix_ms)
        {
            return Ok(fresh.credentials.clone());
        }
        let fetched = tokio::time::timeout(REFRESH_TIMEOUT, self.fetch())
            .await
            .unwrap_or_else(|_| Err(anyhow!("the metadata service does not respond")));
        let now_ms = self.clock.unix_ms();
        let (credentials, expires_unix_ms) = match (fetched, cached.take()) {
            (Ok(new), _) => new,
            (Err(error), Some(old)) if now_ms < old.expires_unix_ms => {
                tracing::warn!("cannot refresh the credentials of the instance role: {error:#}");
                (old.credentials, old.expires_unix_ms)
            }
            (Err(error), _) => {
                return Err(error.context("cannot get the credentials of the instance role"));
            }
        };
        // Close to the expiry, the next refresh is due after half of the remaining lifetime.
        let margin_ms = REFRESH_MARGIN_MS.min(expires_unix_ms.saturating_sub(now_ms) / 2);
        *cached = Some(Cached {
            credentials: credentials.clone(),
            expires_unix_ms,
            refresh_unix_ms: expires_unix_ms - margin_ms,
        });
        Ok(credentials)
    }

    /// Returns the credentials, and when they expire.
    async fn fetch(&self) -> Result<(Credentials, u64)> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_LENGTH, 0.into());
        headers.insert("x-aws-ec2-metadata-token-ttl-seconds", TOKEN_LIFETIME_S.into());
        let token = self.request(Method::PUT, "latest/api/token", headers).await?;
        let mut headers = HeaderMap::new();
        headers.insert("x-aws-ec2-metadata-token", token.trim().parse()?);
        let roles = self
            .request(Method::GET, ROLES, headers.clone())
            .await
            .context("cannot find the instance's role (check that it has an instance profile)")?;
        let role = roles.split_whitespace().next().context("the instance has no role")?;
        let json = self.request(Method::GET, &format!("{ROLES}{role}"), headers).await?;
        // serde's own message is left out, because it may quote the credentials.
        let document: Document = serde_json::from_str(&json).map_err(|_| {
            anyhow!("the metadata service has no credentials for the role {role:?}")
        })?;
        let expiration = chrono::DateTime::parse_from_rfc3339(&document.expiration)
            .context("invalid Expiration")?;
        let credentials = Credentials::new_with_token(
            document.access_key_id,
            document.secret_access_key,
            document.token,
        );
        Ok((credentials, expiration.timestamp_millis().try_into()?))
    }

    async fn request(&self, method: Method, path: &str, headers: HeaderMap) -> Result<String> {
        // A proxy would reach the metadata of its own machine.
        let url = self.endpoint.join(path)?;
        let no_proxy = Proxies::default();
        let response =
            direct::send(method, &url, &Trust::System, &no_proxy, headers, Bytes::new()).await?;
        let status = response.status();
        ensure!(status.is_success(), "the metadata service returned {status} for /{path}");
        let body = read_body(response.into_body(), RESPONSE_BYTES).await?;
        Ok(str::from_utf8(&body)?.to_owned())
    }
}
