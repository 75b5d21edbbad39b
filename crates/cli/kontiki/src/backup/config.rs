//! The table `[backup]` of a replica's config file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::encryption::Recipients;
use super::s3;
use super::store::Store;

const LONGEST_INTERVAL: Duration = Duration::from_secs(366 * 86_400);

/// Where and how often the cluster saves snapshots.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct BackupConfig {
    /// The absolute path of a folder, or `s3://BUCKET/PREFIX`.
    pub to: String,
    /// Time between backups, such as `30m`, `1h` or `1d`.
    pub interval: String,
    /// How many backups of this cluster are kept; 0 for all.
    pub keep: usize,
    /// Public age keys that backups are encrypted to. Without any, they are not encrypted.
    pub recipients: Vec<String>,
    /// How to reach the bucket.
    pub s3: Option<S3Config>,
}

/// How to reach an S3 server: the table `[backup.s3]`, and the same settings as flags.
#[derive(Debug, Clone, Default, Deserialize, Serialize, clap::Args)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct S3Config {
    /// URL of the S3 server [default: Amazon's for the region]
    #[arg(long = "s3-endpoint", value_name = "URL", env = "AWS_ENDPOINT_URL")]
    pub endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long = "s3-region", env = "AWS_REGION")]
    pub region: Option<String>,
    /// Access key in the format of ~/.aws/credentials [default: $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY]
    #[arg(long = "s3-credentials-file", value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// Certificate authorities of the S3 server, in PEM [default: those of this machine]
    #[arg(long = "s3-ca-file", value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Put the bucket's name into the endpoint's host name instead of its path
    #[arg(long = "s3-virtual-host")]
    pub virtual_host: bool,
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            to: String::new(),
            interval: "1h".into(),
            keep: 48,
            recipients: Vec::new(),
            s3: None,
        }
    }
}

/// A valid [`BackupConfig`].
pub(super) struct Policy {
    pub(super) store: Store,
    pub(super) interval: Duration,
    pub(super) keep: usize,
    pub(super) recipients: Recipients,
}

impl BackupConfig {
    /// Validates the table and the files that it names. It does not contact the destination, which may be down.
    pub(super) fn policy(&self) -> Result<Policy> {
        let is_s3 = self.to.starts_with(s3::SCHEME);
        ensure!(
            is_s3 || Path::new(&self.to).is_absolute(),
            "backup.to: expected the absolute path of a folder, or s3://BUCKET/PREFIX"
        );
        ensure!(
            is_s3 || self.s3.is_none(),
            "backup.s3: has no effect, because backup.to is a folder"
        );
        let s3 = self.s3.clone().unwrap_or_default();
        Ok(Policy {
            interval: parse_interval(&self.interval).context("backup.interval")?,
            keep: self.keep,
            recipients: Recipients::parse(&self.recipients).context("backup.recipients")?,
            store: Store::open(Path::new(&self.to), &s3).context("backup.s3")?,
        })
    }
}

/// Parses numbers with units, as in `1h30m`.
fn parse_interval(text: &str) -> Result<Duration> {
    let mut seconds = 0_u64;
    for part in text.split_inclusive(char::is_alphabetic) {
        let units = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400)];
        let parsed = units.into_iter().find_map(|(unit, unit_s)| {
            let number: u32 = part.strip_suffix(unit)?.parse().ok()?;
            Some(u64::from(number) * unit_s)
        });
        let Some(part_s) = parsed else {
            bail!(
                "invalid duration {text:?}: expected whole numbers with s, m, h or d, as in 1h30m"
            );
        };
        seconds = seconds.saturating_add(part_s);
    }
    let interval = Duration::from_secs(seconds);
    ensure!(
        !interval.is_zero() && interval <= LONGEST_INTERVAL,
        "must be between a second and a year"
    );
    Ok(interval)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused_by_key() {
        let policy = |text: &str| toml::from_str::<BackupConfig>(text).unwrap().policy();
        let valid = policy("to = '/backups'\ninterval = '1d1h30m'").unwrap();
        assert_eq!(valid.interval.as_secs(), 91_800);
        for (text, named) in [
            ("", "backup.to"),
            ("to = 'gs://bucket'", "backup.to"),
            ("to = '/b'\ninterval = '60'", "backup.interval"),
            ("to = '/b'\ninterval = '0s'", "backup.interval"),
            ("to = '/b'\ninterval = '1ü'", "backup.interval"),
            ("to = '/b'\nrecipients = ['canary']", "backup.recipients"),
            ("to = '/b'\n[s3]", "backup.s3"),
            ("to = 's3://'", "bucket"),
            ("to = 's3://b/../c'", "`..`"),
            ("to = 's3://b'\n[s3]\nendpoint = 'host:9000'", "endpoint"),
            ("to = 's3://b'\n[s3]\ncredentials-file = '/none'", "/none"),
        ] {
            let error = format!("{:#}", policy(text).err().unwrap());
            assert!(error.contains(named), "{text}: {error}");
            assert!(!error.contains("canary"), "{error}");
        }
    }
}
