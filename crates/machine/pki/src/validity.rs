//! The dates in certificates, chosen and checked so that a wrong clock does as little harm as
//! possible.
//!
//! Nothing relies on the start of a certificate for security: a revocation compares revisions. So
//! certificates start long before they are issued, and remain usable after a clock that was ahead
//! is corrected.

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_base::clock::{SharedClock, SystemClock};
use time::{Duration, OffsetDateTime};
use x509_parser::parse_x509_certificate;

use super::{Authority, CertKeyPair, first_der};

/// How long a leaf certificate is valid after it is issued.
pub(super) const LEAF_LIFETIME: Duration = Duration::days(90);
/// A leaf certificate is renewed when less than this remains.
pub(super) const RENEW_BEFORE: Duration = Duration::days(30);
/// How long before its issuance a leaf certificate starts. Apple's clients refuse servers with more
/// than 825 days in total.
const BACKDATE: Duration = Duration::days(365);
const CA_LIFETIME: Duration = Duration::days(3650);
/// 2026-01-01. A clock that shows an earlier time is certainly wrong.
const EARLIEST_NOW: Duration = Duration::seconds(1_767_225_600);

/// How often the wall clock is compared with the monotonic one.
const STEP_POLL: std::time::Duration = std::time::Duration::from_secs(2);
/// The smallest change of the wall clock that counts as a step.
const STEP_MS: u128 = 30_000;

#[expect(clippy::disallowed_methods, reason = "certificates are dated by the machine's own clock")]
pub(super) fn now() -> OffsetDateTime {
    std::time::SystemTime::now().into()
}

/// Start and end of a leaf certificate that is issued now.
pub(super) fn leaf_period() -> (OffsetDateTime, OffsetDateTime) {
    // webpki refuses dates before 1970, which a machine without a hardware clock would produce.
    let start = (now() - BACKDATE).max(OffsetDateTime::UNIX_EPOCH);
    (start, now() + LEAF_LIFETIME)
}

/// Start and end of an authority that is created now.
pub(super) fn authority_period() -> (OffsetDateTime, OffsetDateTime) {
    let epoch = OffsetDateTime::UNIX_EPOCH;
    (epoch, now().max(epoch + EARLIEST_NOW) + CA_LIFETIME)
}

/// Fails if a PEM certificate has expired or is not valid yet. The message continues a sentence
/// about the certificate.
pub fn check_dates(cert_pem: &str) -> Result<()> {
    let der = first_der(cert_pem)?;
    let (_, cert) = parse_x509_certificate(&der)?;
    let validity = cert.validity();
    let now = now().unix_timestamp();
    let start = validity.not_before.timestamp();
    let end = validity.not_after.timestamp();
    let problem = if now < start {
        format!("is not valid until {}", date(start))
    } else if now > end {
        format!("expired at {}", date(end))
    } else {
        return Ok(());
    };
    bail!("{problem} (this machine's clock shows {})", date(now))
}

/// Explains a kubeconfig's certificate that is out of date, which the server would only answer with
/// a TLS alert.
pub fn check_kubeconfig_dates(cert_pem: &str) -> Result<()> {
    match check_dates(cert_pem) {
        Err(problem) if super::expires_unix_s(cert_pem).is_ok() => bail!(
            "the kubeconfig's certificate {problem}. If the clock is wrong, correct it. \
             Otherwise, get a new kubeconfig: each replica keeps a valid one in its data \
             directory, and `kontiki start` renews the kubeconfig of a local cluster."
        ),
        _ => Ok(()),
    }
}

/// Formats seconds since the Unix epoch as RFC 3339.
pub fn date(unix_s: i64) -> String {
    kontiki_apimachinery::time::rfc3339(u64::try_from(unix_s).unwrap_or(0).saturating_mul(1000))
}

impl Authority {
    /// The same authority with a certificate that is valid now, and at least as long as before.
    /// Name and key stay, so all certificates that it has signed remain valid.
    pub fn redated(&self) -> Result<CertKeyPair> {
        let old_der = first_der(&self.pair.cert_pem)?;
        let (_, old) = parse_x509_certificate(&old_der)?;
        let name = old
            .subject()
            .iter_common_name()
            .next()
            .context("the CA has no common name")?
            .as_str()?;
        let mut params = super::authority_params(name);
        params.not_after = params.not_after.max(old.validity().not_after.to_datetime());
        let cert = params.self_signed(self.issuer.key())?;
        let (_, new) = parse_x509_certificate(cert.der())?;
        ensure!(
            new.subject().as_raw() == old.subject().as_raw(),
            "the CA was not created by Kontiki. Replace it with `kontiki certificates rotate`."
        );
        Ok(CertKeyPair { cert_pem: cert.pem(), key_pem: self.pair.key_pem.clone() })
    }
}

/// Detects steps of the wall clock: corrections, and the end of a suspension. Timers do not notice
/// them.
pub struct ClockSteps {
    clock: SharedClock,
    offset_ms: i128,
}

impl ClockSteps {
    /// Detects the steps of the system's clock from now on.
    pub fn start() -> Self {
        let clock = SystemClock::shared();
        let offset_ms = offset_ms(&clock);
        Self { clock, offset_ms }
    }

    /// Waits for the next step.
    pub async fn next(&mut self) {
        while offset_ms(&self.clock).abs_diff(self.offset_ms) < STEP_MS {
            tokio::time::sleep(STEP_POLL).await;
        }
        self.offset_ms = offset_ms(&self.clock);
        tracing::info!("checking the certificates because the system clock was changed");
    }
}

fn offset_ms(clock: &SharedClock) -> i128 {
    i128::from(clock.unix_ms()) - clock.monotonic().as_millis().cast_signed()
}
