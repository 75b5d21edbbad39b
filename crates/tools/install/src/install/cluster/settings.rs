//! Turns the flags of `install cluster` into cluster settings.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_io::files;
use kontiki_settings::{
    BACKUP_CREDENTIALS, ClusterSettings, NOTIFY_HEARTBEAT, NOTIFY_TO, ReplicaSettings,
    is_replica_key, trimmed,
};

use super::backup_key::BackupKey;
use super::flags::ClusterFlags;

pub const ADDRESS_POOL: &str = "address-pool";
pub const BACKUP_TO: &str = "backup.to";
pub const BACKUP_VOLUMES: &str = "backup.volumes";
pub const ISSUER: &str = "certificate-issuer";
const BACKUP_RECIPIENTS: &str = "backup.recipients";

/// The text of each key that is set.
pub type Values = BTreeMap<String, String>;

/// The values that the user has given. Each is checked on its own.
pub fn given(flags: &ClusterFlags) -> Result<Values> {
    let mut pairs = Vec::new();
    for (key, value) in [
        ("acme-email", flags.acme_email.clone()),
        (BACKUP_TO, flags.backup_to.clone()),
        (BACKUP_CREDENTIALS, flags.backup_credentials.as_deref().map(files::read).transpose()?),
        (NOTIFY_TO, (!flags.notify.is_empty()).then(|| flags.notify.join("\n"))),
        (NOTIFY_HEARTBEAT, flags.heartbeat.clone()),
    ] {
        pairs.extend(value.map(|value| (key, value)));
    }
    for argument in &flags.set {
        let (key, value) = argument.split_once('=').context("--set expects KEY=VALUE")?;
        ensure!(
            key != BACKUP_CREDENTIALS,
            "other users of this computer can read command-line arguments. Use \
             --backup-credentials FILE to keep the access key secret."
        );
        pairs.push((key, value.to_owned()));
    }
    for argument in &flags.set_file {
        let (key, file) = argument.split_once('=').context("--set-file expects KEY=FILE")?;
        pairs.push((key, files::read(Path::new(file))?));
    }
    let mut values = Values::new();
    for (key, value) in pairs {
        let value = trimmed(&value);
        ensure!(!value.is_empty(), "the value of the setting {key} is empty");
        let parsed = if is_replica_key(key) {
            ReplicaSettings::default().set(key, value)
        } else {
            ClusterSettings::default().set(key, value)
        };
        parsed.with_context(|| format!("cannot use the setting {key}"))?;
        let earlier = values.insert(key.to_owned(), value.to_owned());
        ensure!(earlier.is_none(), "the setting {key} is given twice");
    }
    Ok(values)
}

/// Adds the settings that the flags imply. Such a setting keeps the value that the user has given,
/// or that the cluster has in `current`.
pub fn complete(
    mut values: Values,
    flags: &ClusterFlags,
    name: &str,
    key: Option<&BackupKey>,
    current: &Values,
) -> Result<Values> {
    let has_destination = values.contains_key(BACKUP_TO) || current.contains_key(BACKUP_TO);
    if let Some(key) = key {
        ensure!(has_destination, "--backup-key needs --backup-to");
        ensure!(
            !values.contains_key(BACKUP_RECIPIENTS),
            "--backup-key cannot be combined with the setting {BACKUP_RECIPIENTS}"
        );
        check_same_key(key, current)?;
    }
    let notifies = values.contains_key(NOTIFY_TO);
    for (setting, implied) in [
        (ADDRESS_POOL, flags.virtual_ip.map(|it| it.to_string())),
        (ISSUER, flags.acme_email.is_some().then(|| "letsencrypt".to_owned())),
        (BACKUP_RECIPIENTS, key.map(|it| it.recipient.clone())),
        (BACKUP_VOLUMES, flags.backup_to.is_some().then(|| "true".to_owned())),
        ("notify.cluster-name", notifies.then(|| name.to_owned())),
    ] {
        if let Some(implied) = implied {
            let value = current.get(setting).cloned().unwrap_or(implied);
            values.entry(setting.to_owned()).or_insert(value);
        }
    }
    if flags.backup_to.is_some() && !values.contains_key(BACKUP_RECIPIENTS) {
        let recipients = current.get(BACKUP_RECIPIENTS).context(
            "backups contain all Secrets, so they need a key. Add `--backup-key backup.key`, which \
             creates that file.",
        )?;
        values.insert(BACKUP_RECIPIENTS.to_owned(), recipients.clone());
    }
    Ok(values)
}

/// A second run from another directory must not switch the backups to a key that nobody has kept.
fn check_same_key(key: &BackupKey, current: &Values) -> Result<()> {
    let Some(recipients) = current.get(BACKUP_RECIPIENTS) else { return Ok(()) };
    if recipients.contains(&key.recipient) {
        return Ok(());
    }
    let problem = if key.is_new() { "does not exist" } else { "is another key" };
    bail!(
        "the cluster's backups already have a key, and {} {problem}. Leave out --backup-key to \
         keep that key. To replace it, run `kontiki config set {BACKUP_RECIPIENTS}=KEY`.",
        key.file.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn production() -> ClusterFlags {
        ClusterFlags {
            virtual_ip: Some([192, 0, 2, 10].into()),
            acme_email: Some("ops@example.com".into()),
            backup_to: Some("/mnt/backups".into()),
            notify: vec!["https://a.test/".into(), "https://b.test/".into()],
            ..ClusterFlags::default()
        }
    }

    fn new_key() -> BackupKey {
        BackupKey::load_or_generate(&tempfile::tempdir().unwrap().path().join("key")).unwrap()
    }

    #[test]
    fn flags_imply_the_settings_of_production() {
        let flags = production();
        let key = new_key();
        let all = complete(given(&flags).unwrap(), &flags, "prod", Some(&key), &Values::new());
        let expected = values(&[
            ("acme-email", "ops@example.com"),
            ("address-pool", "192.0.2.10"),
            ("backup.recipients", &key.recipient),
            ("backup.to", "/mnt/backups"),
            ("backup.volumes", "true"),
            ("certificate-issuer", "letsencrypt"),
            ("notify.cluster-name", "prod"),
            ("notify.to", "https://a.test/\nhttps://b.test/"),
        ]);
        assert_eq!(all.unwrap(), expected);
    }

    #[test]
    fn second_run_keeps_what_the_user_has_changed_since() {
        let flags = ClusterFlags { set: vec!["backup.volumes=false".into()], ..production() };
        let current = values(&[(ADDRESS_POOL, "192.0.2.8/29"), (BACKUP_RECIPIENTS, "age1a age1b")]);
        let all = complete(given(&flags).unwrap(), &flags, "prod", None, &current).unwrap();
        assert_eq!(all[ADDRESS_POOL], "192.0.2.8/29");
        assert_eq!(all[BACKUP_RECIPIENTS], "age1a age1b");
        assert_eq!(all[BACKUP_VOLUMES], "false");
    }

    #[test]
    fn backups_need_a_key_and_keep_it() {
        let flags = production();
        let error = |key: Option<&BackupKey>, current: &Values| {
            complete(given(&flags).unwrap(), &flags, "prod", key, current).unwrap_err().to_string()
        };
        assert!(error(None, &Values::new()).contains("need a key"));
        let current = values(&[(BACKUP_RECIPIENTS, "age1a")]);
        assert!(error(Some(&new_key()), &current).contains("already have a key"));
    }

    #[test]
    fn mistakes_are_named_without_quoting_credentials() {
        for (setting, expected) in [
            ("acme-emial=a@b.test", "unknown key"),
            ("backup.keep=many", "a number of backups"),
            ("backup.to=/other", "given twice"),
            ("backup.s3.credentials=canary", "--backup-credentials"),
            ("canary", "KEY=VALUE"),
            ("access-log= ", "is empty"),
        ] {
            let flags = ClusterFlags { set: vec![setting.into()], ..production() };
            let error = format!("{:#}", given(&flags).unwrap_err());
            assert!(error.contains(expected) && !error.contains("canary"), "{error}");
        }
    }
}
