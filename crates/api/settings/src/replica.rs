//! The settings that the control-plane replicas apply: authentication, scheduling, backups and
//! notifications. Several of these settings override keys of a replica's config file.
//!
//! Only administrators may change these settings, because they give access to the whole cluster: an
//! OIDC provider can authenticate as any user, a backup contains every Secret, and notifications
//! describe the objects of all namespaces.
//!
//! Some values can only be validated by the code that uses them, such as the scheduler. Such values
//! are declared as text here, and the crate `kontiki-replica-settings` validates them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::declaration::settings;
use crate::{SecretKey, parsers, trimmed};

pub const BACKUP_CREDENTIALS: &str = "backup.s3.credentials";
pub const NOTIFY_HEARTBEAT: &str = "notify.heartbeat";
pub const NOTIFY_TO: &str = "notify.to";

settings! {
    /// This struct does not implement `Debug`, because some values are credentials.
    #[derive(Clone)]
    pub struct ReplicaSettings {
        /// The [OIDC providers](authentication.md#oidc), as an `AuthenticationConfiguration` in
        /// YAML.
        authentication_config: Option<String> {
            key: "authentication-config",
            parse: parsers::text,
        }

        /// How long an Event is kept after it last occurred, in whole `s`, `m`, `h` or `d`, as in
        /// `1h30m`.
        event_ttl: Duration {
            key: "event-ttl",
            parse: parsers::period,
            default: "1h",
        }

        /// [Alternative settings of the scheduler](#scheduler-profiles), in YAML.
        scheduler_profiles: Option<String> {
            key: "scheduler-profiles",
            parse: parsers::text,
        }

        /// How many MiB all objects together may take. The minimum is 16.
        store_quota_mib: Option<u64> {
            key: "store-quota",
            parse: parsers::mebibytes,
            otherwise: "[depends on the memory](limits.md#memory-and-the-stores-quota)",
        }

        /// The destination: `s3://BUCKET/PREFIX`, or the absolute path of a directory that all
        /// replicas have mounted. All other `backup.*` keys require this key.
        backup_to: Option<String> {
            key: "backup.to",
            parse: parsers::text,
        }

        /// The time from one backup to the next, in `s`, `m`, `h` and `d`, such as `1h30m`.
        backup_interval: String {
            key: "backup.interval",
            parse: parsers::text,
            default: "1h",
        }

        /// How many of this cluster's backups are kept. 0 keeps all.
        backup_keep: usize {
            key: "backup.keep",
            parse: parsers::backup_count,
            default: "48",
        }

        /// The public keys to which backups are encrypted, in the format of the tool `age`.
        backup_recipients: String {
            key: "backup.recipients",
            parse: parsers::text,
        }

        /// Whether [local volumes](../operate/volume-backups.md) are backed up too.
        backup_volumes: bool {
            key: "backup.volumes",
            parse: parsers::boolean,
            default: "false",
        }

        /// The time from one backup of a claim to the next.
        backup_volumes_interval: Option<String> {
            key: "backup.volumes.interval",
            parse: parsers::text,
            otherwise: "`backup.interval`",
        }

        /// How many backups of each claim are kept. 0 keeps all.
        backup_volumes_keep: Option<usize> {
            key: "backup.volumes.keep",
            parse: parsers::backup_count,
            otherwise: "`backup.keep`",
        }

        /// The URL of the S3 server, with `https://` or `http://`.
        backup_s3_endpoint: Option<String> {
            key: "backup.s3.endpoint",
            parse: parsers::text,
            otherwise: "Amazon's endpoint for the region",
        }

        /// The region of the bucket.
        backup_s3_region: String {
            key: "backup.s3.region",
            parse: parsers::text,
            default: "us-east-1",
        }

        /// The access key, in the format of `~/.aws/credentials`.
        backup_s3_credentials: Option<String> {
            key: BACKUP_CREDENTIALS,
            parse: parsers::text,
            secret: ("kontiki-backup-credentials", "credentials"),
        }

        /// Whether each replica gets the access key from the IAM role of its EC2 instance.
        backup_s3_instance_role: bool {
            key: "backup.s3.instance-role",
            parse: parsers::boolean,
            default: "false",
        }

        /// The CAs that are trusted for the S3 server, in PEM format.
        backup_s3_ca_bundle: Option<String> {
            key: "backup.s3.ca-bundle",
            parse: parsers::text,
            otherwise: "[the machine's CAs](#proxies-and-certificate-authorities)",
        }

        /// Whether the bucket's name goes into the endpoint's host name instead of the path.
        backup_s3_virtual_host: bool {
            key: "backup.s3.virtual-host",
            parse: parsers::boolean,
            default: "false",
        }

        /// Set this to the cluster's ID to [continue the backups](backups.md#restored-settings)
        /// after a restore or a recovery.
        backup_cluster_id: Option<String> {
            key: "backup.cluster-id",
            parse: parsers::text,
        }

        /// Up to 8 [URLs of destinations](../operate/notifications.md#choose-a-destination),
        /// separated by spaces, commas or line ends.
        notify_to: Option<String> {
            key: NOTIFY_TO,
            parse: parsers::text,
            secret: ("kontiki-notify-to", "urls"),
        }

        /// A URL that the leader [calls every
        /// minute](../operate/notifications.md#notice-a-dead-cluster).
        notify_heartbeat: Option<String> {
            key: NOTIFY_HEARTBEAT,
            parse: parsers::text,
            secret: ("kontiki-notify-heartbeat", "url"),
        }

        /// The name of the cluster in notifications.
        notify_cluster_name: Option<String> {
            key: "notify.cluster-name",
            parse: parsers::text,
            otherwise: "the cluster's ID",
        }

        /// Whether a notification quotes the last 10 lines of a failed container's log.
        notify_log_lines: bool {
            key: "notify.log-lines",
            parse: parsers::boolean,
            default: "false",
        }

        /// CAs in PEM format that are trusted for the destinations, in addition to the machine's
        /// CAs.
        notify_ca_bundle: Option<String> {
            key: "notify.ca-bundle",
            parse: parsers::text,
        }

        /// Set this to the cluster's ID after a restore or a recovery, so that the cluster [takes
        /// the place of the original cluster](../operate/notifications.md#after-a-restore) in
        /// notifications.
        notify_cluster_id: Option<String> {
            key: "notify.cluster-id",
            parse: parsers::text,
        }
    }
}

pub fn is_replica_key(key: &str) -> bool {
    ReplicaSettings::DECLARATIONS.iter().any(|it| it.key == key)
}

/// All keys that hold credentials.
pub fn secret_keys() -> impl Iterator<Item = SecretKey> {
    ReplicaSettings::DECLARATIONS.iter().filter_map(|it| it.secret)
}

/// Where a key is stored, if it holds credentials.
pub fn secret_key(key: &str) -> Option<SecretKey> {
    secret_keys().find(|it| it.key == key)
}

/// Returns the keys of [`ReplicaSettings`] that are set in the ConfigMap's `data`, with their
/// values. Keys that hold credentials are left out.
pub fn replica_values(data: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    (data.iter().map(|(key, text)| (key, trimmed(text))))
        .filter(|(key, text)| is_replica_key(key) && secret_key(key).is_none() && !text.is_empty())
        .map(|(key, text)| (key.clone(), text.to_owned()))
        .collect()
}
