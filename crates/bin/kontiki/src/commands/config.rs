//! `kontiki config`: shows and changes the settings of the cluster.
//!
//! The control-plane replicas validate the values, and report where each value comes from. This
//! command only sends the changes and prints the reports.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use kontiki_client::https::{Client, Connection, Response};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::settings::{ReplicaState, Row, Settings, disagree};
use kontiki_config::ServerConfig;
use kontiki_io::format::FormatArgs;
use kontiki_io::{files, output};
use kontiki_settings::{BACKUP_CREDENTIALS, NAME, NAMESPACE, secret_keys, trimmed};
use serde_json::{Value, json};

/// The maximum number of characters of a value in a table. `get` prints the whole value.
const MAX_SHOWN_CHARS: usize = 64;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the value in effect and the source of each setting
    List {
        /// Show only this replica, including its machine-specific settings
        #[arg(long, value_name = "NAME")]
        replica: Option<String>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Print the value of a setting, and its source on standard error
    Get {
        /// Name of the setting
        key: String,
        /// Show only this replica, including its machine-specific settings
        #[arg(long, value_name = "NAME")]
        replica: Option<String>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Set values for the whole cluster, without restarting the replicas
    Set {
        /// Settings and their values
        #[arg(value_name = "KEY=VALUE", required_unless_present = "from_file")]
        values: Vec<String>,
        /// Take a value from a file; repeatable
        #[arg(long, value_name = "KEY=FILE")]
        from_file: Vec<String>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Remove values, so that the replicas' config files or the defaults apply again
    Unset {
        /// Names of settings; `backup` stands for all keys that begin with `backup.`
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        format: FormatArgs,
    },
}

/// The new value of each key; `None` removes it.
type Changes = BTreeMap<String, Option<String>>;

pub async fn run(args: Args) -> Result<()> {
    let client = Client::new(args.kubeconfig.load_with_failover().await?)?;
    // Use one connection for all requests, so that writes go to the replica that has just reported
    // its settings. Another replica might run an earlier release, and store a key that it does not
    // know without validating the value.
    let mut connection = client.connect().await?;
    let settings = Settings::get(&mut connection).await?;
    let (changes, format) = match args.action {
        Action::List { replica, format } => {
            return print_keys(&select(settings, replica.as_deref())?, |_| true, format);
        }
        Action::Get { key, replica, format } => {
            return print_value(&select(settings, replica.as_deref())?, &key, format);
        }
        Action::Set { values, from_file, format } => (assignments(&values, &from_file)?, format),
        Action::Unset { keys, format } => (removals(&settings, &keys), format),
    };
    for key in changes.keys() {
        ensure_settable(&settings, key)?;
    }
    write(&mut connection, changes.clone()).await?;
    let settings = Settings::get(&mut connection).await;
    let settings =
        settings.context("the change was stored, but reading the new settings failed")?;
    print_keys(&settings, |key| changes.contains_key(key), format)
}

/// Keeps only the replica `name`, if one is given, and adds that replica's machine-specific
/// settings to its list of cluster settings.
fn select(mut settings: Settings, name: Option<&str>) -> Result<Settings> {
    let Some(name) = name else {
        return Ok(settings);
    };
    settings.replicas.retain(|replica| replica.name == name);
    let unknown =
        || format!("there is no replica {name:?}. Run `kontiki member list` to see the replicas.");
    let replica = settings.replicas.first_mut().with_context(unknown)?;
    match replica.state {
        ReplicaState::Reported => replica.cluster.append(&mut replica.machine),
        ReplicaState::Outdated => {
            bail!("replica {name} runs an earlier release, which does not report its settings")
        }
        ReplicaState::Unreachable => bail!("the replica {name} does not answer"),
    }
    Ok(settings)
}

fn assignments(values: &[String], from_files: &[String]) -> Result<Changes> {
    let mut changes = Changes::new();
    let values = values.iter().map(|it| (it, false));
    for (argument, is_file) in values.chain(from_files.iter().map(|it| (it, true))) {
        let (key, text) = (argument.split_once('='))
            .context("expected KEY=VALUE or --from-file KEY=FILE, with an equals sign")?;
        ensure!(
            is_file || key != BACKUP_CREDENTIALS,
            "other users of this machine can read command-line arguments. Use --from-file \
             {key}=FILE to keep this value secret."
        );
        let value = if is_file { files::read(Path::new(text))? } else { text.to_owned() };
        ensure!(
            !trimmed(&value).is_empty(),
            "the value of {key} is empty. To remove the setting, run `kontiki config unset \
             {key}`."
        );
        ensure!(changes.insert(key.to_owned(), Some(value)).is_none(), "{key} is given twice");
    }
    Ok(changes)
}

/// Returns the changes that remove the named settings. A name also stands for all keys below it, so
/// `backup` includes `backup.to`. An unknown name is kept, so that it is later reported as an
/// error.
fn removals(settings: &Settings, names: &[String]) -> Changes {
    let known = settings.by_key();
    let mut changes = Changes::new();
    for name in names {
        let prefix = format!("{name}.");
        let mut keys: Vec<&str> =
            known.keys().copied().filter(|it| it.starts_with(&prefix)).collect();
        if keys.is_empty() || known.contains_key(name.as_str()) {
            keys.push(name);
        }
        changes.extend(keys.into_iter().map(|key| (key.to_owned(), None)));
    }
    changes
}

fn is_machine_key(settings: &Settings, key: &str) -> bool {
    settings.replicas.iter().flat_map(|it| &it.machine).any(|it| it.key == key)
}

fn unknown_key(key: &str) -> String {
    format!("unknown setting {key:?}. Run `kontiki config list` to see all settings.")
}

fn ensure_settable(settings: &Settings, key: &str) -> Result<()> {
    ensure!(
        !is_machine_key(settings, key) && !ServerConfig::default().shared().contains_key(key),
        "{key} can only be set in a replica's config file. See `kontiki help operate/settings`."
    );
    ensure!(settings.by_key().contains_key(key), unknown_key(key));
    Ok(())
}

/// One write request: merges `data` into the settings' ConfigMap or into a Secret.
struct Write {
    /// The names of the settings that this write changes, for use in messages.
    keys: String,
    resource: &'static str,
    name: &'static str,
    data: Value,
}

/// Stores the changes. Secrets are written before the ConfigMap and deleted after it, so that the
/// ConfigMap never depends on a missing Secret.
async fn write(connection: &mut Connection, mut changes: Changes) -> Result<()> {
    let mut writes = Vec::new();
    let mut deleted = Vec::new();
    for secret in secret_keys() {
        match changes.remove(secret.key) {
            Some(Some(text)) => writes.push(Write {
                keys: secret.key.to_owned(),
                resource: "secrets",
                name: secret.secret,
                data: json!({ secret.entry: STANDARD.encode(text) }),
            }),
            Some(None) => deleted.push(secret.secret),
            None => {}
        }
    }
    if !changes.is_empty() {
        let keys = Vec::from_iter(changes.keys().cloned()).join(", ");
        writes.push(Write { keys, resource: "configmaps", name: NAME, data: json!(changes) });
    }
    write_all(connection, &writes).await?;
    for name in deleted {
        delete_secret(connection, name).await?;
    }
    Ok(())
}

/// Writes all objects. Dry runs come first, so that nothing is written if any object would be
/// refused.
async fn write_all(connection: &mut Connection, writes: &[Write]) -> Result<()> {
    // The server refuses an S3 bucket for backups, even in a dry run, unless an access key is
    // already stored. So if this command sets the first access key, it stores the key before the
    // remaining dry runs. If one of those dry runs fails, the key is removed again.
    let mut first_key = None;
    if writes.len() > 1 {
        for write in writes {
            let response = merge(connection, write, "?dryRun=All").await?;
            if let Err(error) = response.check() {
                if let Some(name) = first_key {
                    let left = || format!("only {BACKUP_CREDENTIALS} was set ({error:#})");
                    delete_secret(connection, name).await.with_context(left)?;
                }
                return Err(error);
            }
            if write.keys == BACKUP_CREDENTIALS && response.code == 201 {
                finish(&merge(connection, write, "").await?)?;
                first_key = Some(write.name);
            }
        }
    }
    for (idx, write) in writes.iter().enumerate() {
        let outcome = merge(connection, write, "").await.and_then(|response| finish(&response));
        let done = Vec::from_iter(writes[..idx].iter().map(|it| it.keys.as_str())).join(", ");
        if done.is_empty() {
            outcome?;
        } else {
            outcome.with_context(|| format!("only {done} was set"))?;
        }
    }
    Ok(())
}

async fn delete_secret(connection: &mut Connection, name: &str) -> Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/secrets/{name}");
    let response = connection.send("DELETE", &path, Default::default()).await?;
    if response.code == 404 { Ok(()) } else { finish(&response) }
}

/// Merges data into an object, and creates the object if there is something to store.
async fn merge(connection: &mut Connection, write: &Write, query: &str) -> Result<Response> {
    let Write { resource, name, data, .. } = write;
    let collection = format!("/api/v1/namespaces/{NAMESPACE}/{resource}");
    let path = format!("{collection}/{name}{query}");
    let patch = json!({ "data": data }).to_string();
    let mut response = connection.send("PATCH", &path, patch.clone().into()).await?;
    if response.code == 404 {
        if data.as_object().is_some_and(|it| it.values().all(Value::is_null)) {
            // The object does not exist, so the keys to remove are already absent.
            return Ok(Response { code: 200, ..response });
        }
        let object = json!({ "metadata": { "name": name }, "data": data }).to_string();
        response = connection.send("POST", &format!("{collection}{query}"), object.into()).await?;
        // Another client has just created the object, so patch it.
        if response.code == 409 {
            response = connection.send("PATCH", &path, patch.into()).await?;
        }
    }
    Ok(response)
}

fn finish(response: &Response) -> Result<()> {
    response.warnings.iter().for_each(|warning| output::warn(warning));
    response.check()
}

fn print_value(settings: &Settings, key: &str, format: FormatArgs) -> Result<()> {
    let keys = settings.by_key();
    let Some(rows) = keys.get(key) else {
        ensure!(
            !is_machine_key(settings, key),
            "{key} is set separately on each machine. Add --replica NAME to select a replica."
        );
        bail!(unknown_key(key));
    };
    let value = &rows[0].setting.value;
    if format.is_document() || rows.iter().any(|row| row.setting.value != *value) {
        return print_keys(settings, |other| other == key, format);
    }
    if let Some(value) = value {
        output::document(&format!("{value}\n"));
    }
    for row in rows {
        eprintln!("source: {}", source(row, rows.len() > 1));
    }
    warn_of_problems(settings, |other| other == key);
    Ok(())
}

fn print_keys(
    settings: &Settings,
    is_shown: impl Fn(&str) -> bool,
    format: FormatArgs,
) -> Result<()> {
    let mut keys = settings.by_key();
    keys.retain(|key, _| is_shown(key));
    if format.is_document() {
        let replicas =
            settings.replicas.iter().map(|it| json!({"name": it.name, "state": it.state}));
        return format.print(&json!({
            "settings": keys.values().flatten().collect::<Vec<_>>(),
            "replicas": replicas.collect::<Vec<_>>(),
        }));
    }
    let mut lines = Vec::new();
    for (key, rows) in &keys {
        for row in rows {
            let value = row.setting.value.as_deref().map_or("-".to_owned(), abbreviate);
            lines.push(vec![(*key).to_owned(), value, source(row, rows.len() > 1)]);
        }
    }
    output::table(&["KEY", "VALUE", "SOURCE"], &lines);
    warn_of_problems(settings, is_shown);
    Ok(())
}

fn abbreviate(value: &str) -> String {
    let line = value.lines().next().unwrap_or_default();
    let shown: String = line.chars().take(MAX_SHOWN_CHARS).collect();
    if shown.len() < value.len() { shown + "..." } else { shown }
}

fn source(row: &Row<'_>, names_replicas: bool) -> String {
    let mut text = row.setting.source.to_string();
    if row.setting.overrides_file {
        text += ", overrides the file";
    }
    if names_replicas {
        text += &format!(" ({})", row.replicas.join(", "));
    }
    text
}

/// Prints warnings about the settings. Problems are reported even for keys that are not shown,
/// because changing one key can cause a problem with another key.
fn warn_of_problems(settings: &Settings, is_shown: impl Fn(&str) -> bool) {
    for (key, rows) in settings.by_key() {
        for row in &rows {
            if let Some(problem) = &row.setting.problem {
                output::warn(&format!("{key} on {}: {problem}", row.replicas.join(", ")));
            }
        }
        if is_shown(key) && disagree(&rows) {
            output::warn(&format!("the replicas disagree on {key}"));
        }
    }
    for name in settings.names(ReplicaState::Outdated) {
        output::warn(&format!("replica {name} is not shown, because it runs an earlier release"));
    }
    for name in settings.names(ReplicaState::Unreachable) {
        output::warn(&format!("replica {name} is not shown, because it does not answer"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_checked_without_quoting_their_values() {
        let parse =
            |line: &str| assignments(&Vec::from_iter(line.split(' ').map(String::from)), &[]);
        assert_eq!(parse("a=b=c").unwrap(), [("a".to_owned(), Some("b=c".to_owned()))].into());
        for (line, expected) in [
            ("a canary", "expected KEY=VALUE"),
            ("a=", "kontiki config unset a"),
            ("a=1 a=canary", "given twice"),
            ("backup.s3.credentials=canary", "--from-file"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("canary"), "{error}");
        }
    }

    #[test]
    fn long_values_are_marked_as_cut() {
        assert_eq!(abbreviate("short"), "short");
        assert_eq!(abbreviate("one\ntwo"), "one...");
        assert_eq!(abbreviate(&"ä".repeat(65)), "ä".repeat(64) + "...");
    }
}
