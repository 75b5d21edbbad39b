//! `kontiki snapshot restore`: creates the data directory of a new cluster's first replica, with
//! the objects, keys and cluster-wide settings of a snapshot.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_apimachinery::time;
use kontiki_backups::Source;
use kontiki_config::identity::{IDENTITY, Identity};
use kontiki_config::{INHERITED, InheritedSettings, PKI, STORE, ServerConfig};
use kontiki_consensus::KEYRING_FILE;
use kontiki_consensus::offline::{self, Keys};
use kontiki_io::output::Progress;
use kontiki_io::{files, output};
use kontiki_replication::Member;
use kontiki_server::{next_cluster_id, shared_address_flags};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: Source,
    /// Data directory to create. If it exists, it must be empty
    #[arg(long)]
    to: PathBuf,
    /// host:port at which other replicas will reach this one [default: as for `kontiki server`]
    #[arg(long)]
    advertise_peer: Option<String>,
    /// host:port at which clients will reach this replica [default: as for `kontiki server`]
    #[arg(long)]
    advertise: Option<String>,
    /// Do not continue the scheduled backups that the old replicas' config files defined, for
    /// example in a copy for a test. Backups that were scheduled with `kontiki config` are always
    /// paused
    #[arg(long)]
    no_backups: bool,
}

/// The keys and settings that a restore has found in the snapshot.
struct Restored {
    has_keys: bool,
    settings: InheritedSettings,
    /// The backup destination in the restored cluster settings. The new cluster only writes there
    /// after the user has resumed the backups.
    paused_backups: Option<String>,
    warnings: Vec<String>,
    /// The flags with which the new cluster takes over the virtual IP or DNS name of the old
    /// cluster.
    shared_address_flags: Vec<String>,
}

pub async fn run(args: &Args) -> Result<()> {
    let Args { source, to, .. } = args;
    let mut progress = Progress::default();
    progress.begin("restoring");
    let is_new = check_empty(to)?;
    // Download the snapshot next to the new data directory, because that file system must have room
    // for the data anyway.
    let scratch_dir = to.ancestors().find(|dir| dir.is_dir());
    let snapshot = source.fetch(scratch_dir.unwrap_or(Path::new("."))).await?;
    let failed = || format!("failed to restore {}", snapshot.location);
    // Verify the whole snapshot before creating anything.
    let saved = snapshot.read(|file| Ok(offline::status(file)?)).with_context(failed)?;
    let cluster_id = next_cluster_id(&saved.cluster_id);
    let member = first_member(args)?;
    files::create_private_dir(to)?;
    let restored = snapshot.read(|file| create_data_dir(file, args, &cluster_id, &member));
    let restored = restored.with_context(failed).inspect_err(|_| {
        // Remove the partial restore, because the next attempt needs an empty directory.
        for part in [STORE, PKI] {
            let _ = std::fs::remove_dir_all(to.join(part));
        }
        let _ = std::fs::remove_file(to.join(INHERITED));
        if is_new {
            let _ = std::fs::remove_dir(to);
        }
    })?;
    progress.end(&format!(
        "revision {}, continuing at {}",
        saved.revision,
        saved.revision + offline::REVISION_STEP
    ));
    if Path::new(&snapshot.location) != source.location {
        println!("  from            {}", snapshot.location);
    }
    let created = time::rfc3339(saved.created_unix_ms / 1000 * 1000);
    println!("  old cluster     {}, as of {created}", saved.cluster_id);
    println!("  new cluster     {cluster_id}");
    print_settings(&restored);
    print_next_steps(args, &restored, &cluster_id);
    restored.warnings.iter().for_each(|it| output::warn(it));
    Ok(())
}

fn first_member(args: &Args) -> Result<Member> {
    let config = ServerConfig {
        advertise: args.advertise.clone().unwrap_or_default(),
        advertise_peer: args.advertise_peer.clone().unwrap_or_default(),
        ..ServerConfig::default()
    };
    kontiki_daemon::preflight::advertised(&config)?;
    let config = config.complete()?;
    Ok(Member {
        id: 1,
        name: config.name,
        peer_endpoint: config.advertise_peer,
        api_endpoint: config.advertise,
        voter: true,
        leader: false,
        matched_index: None,
    })
}

fn print_settings(restored: &Restored) {
    let settings = &restored.settings;
    let remark = if settings.assumed { " (assumed)" } else { "" };
    for (key, value) in &settings.shared {
        println!("  {key:<15} {value}{remark}");
    }
    match (&settings.backup, &restored.paused_backups) {
        (Some(backup), _) => {
            println!("  backups         every {} to {}", backup.interval, backup.to)
        }
        (None, Some(to)) => {
            println!("  backups         paused (the old cluster's backups go to {to})")
        }
        (None, None) => println!("  backups         none{remark}"),
    }
}

fn print_next_steps(args: &Args, restored: &Restored, cluster_id: &str) {
    let to = args.to.display();
    let advertise = args.advertise.iter().map(|it| format!(" --advertise {it}"));
    let advertise_peer = args.advertise_peer.iter();
    let flags: String =
        advertise.chain(advertise_peer.map(|it| format!(" --advertise-peer {it}"))).collect();
    println!(
        "\nStop all replicas of the old cluster for good. Then start this one with\n\
         `kontiki server --data-dir {to}{flags}`, or with `kontiki install server` and the same flags,\n\
         and join further replicas, each with an empty data directory.\n\
         If you reuse the old replica's config, remove replica-id, cluster-id and initial-members from it."
    );
    if !restored.shared_address_flags.is_empty() {
        let flags = restored.shared_address_flags.join(" ");
        println!("To take over the old cluster's address, add `{flags}`.");
    }
    if restored.paused_backups.is_some() && !args.no_backups {
        let command = kontiki_replica_settings::resume_backups_command(cluster_id);
        println!("To continue the backups at that destination, run `{command}`.");
    }
    if !restored.has_keys {
        println!(
            "The snapshot contains no keys. To keep the old keys, copy the old replica's pki \
             directory to {to}."
        );
    }
}

/// Fails unless the directory is empty or missing. Returns whether it is missing.
fn check_empty(dir: &Path) -> Result<bool> {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => match entries.next() {
            None => Ok(false),
            Some(_) => bail!("{} is not empty. Choose an empty or new directory.", dir.display()),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", dir.display())),
    }
}

/// Writes the state, the keys and the settings, and then the identity file. The identity comes
/// last, because it marks the directory as a complete replica.
fn create_data_dir(
    file: &Path,
    args: &Args,
    cluster_id: &str,
    member: &Member,
) -> Result<Restored> {
    let to = &args.to;
    let (_, keys) = offline::restore(file, &to.join(STORE), cluster_id, member)?;
    save_keys(&to.join(PKI), &keys)?;
    let state = offline::read_state(&to.join(STORE), &to.join(PKI).join(KEYRING_FILE))?;
    let (mut settings, mut warnings) = kontiki_replica_settings::from_snapshot(&state)?;
    if args.no_backups {
        settings.backup = None;
    }
    warnings.extend(check_settings(&settings, to));
    settings.save(to)?;
    let identity =
        Identity { cluster_id: cluster_id.to_owned(), replica_id: member.id, joined: false };
    kontiki_config::save(&to.join(IDENTITY), &identity)?;
    Ok(Restored {
        has_keys: !keys.is_empty(),
        settings,
        paused_backups: kontiki_replica_settings::stored_destination(&state),
        warnings,
        shared_address_flags: shared_address_flags(&state),
    })
}

/// Returns a warning if the user has to check or fix the restored settings before the replica
/// starts.
fn check_settings(settings: &InheritedSettings, to: &Path) -> Option<String> {
    if settings.assumed {
        return Some(
            "this snapshot is from a version that did not record its settings. The networks are \
             derived from the addresses of its Services and nodes, and the ports are the \
             defaults. If the old config had other values or a [backup] table, put them into the \
             new config."
                .to_owned(),
        );
    }
    let error = kontiki_backups::validate(settings.backup.as_ref()?).err()?;
    Some(format!(
        "the table [backup] in {} is invalid. Correct it before you start the replica, or the \
         replica takes no backups. Cause: {error:#}",
        to.join(INHERITED).display()
    ))
}

fn save_keys(dir: &Path, keys: &Keys) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    files::create_private_dir(dir)?;
    for (name, content) in keys {
        // Accept only known names. They become paths, so a forged snapshot could otherwise write
        // anywhere.
        if name != KEYRING_FILE && !kontiki_pki::SERVER_FILES.contains(&name.as_str()) {
            bail!("the snapshot contains an unknown key file {name:?}");
        }
        files::write_private(&dir.join(name), content.as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn restore_needs_an_empty_directory_and_cleans_up_on_failure() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("file.snapshot");
        std::fs::write(&file, "no snapshot").unwrap();
        let to = temp.path().join("to");
        let args = Args {
            source: Source::from_file(&file),
            to: to.clone(),
            advertise_peer: None,
            advertise: Some("127.0.0.1:2".into()),
            no_backups: false,
        };
        let attempt = || run(&args);
        let error = format!("{:#}", attempt().await.unwrap_err());
        assert!(error.contains("failed to restore"), "{error}");
        assert!(!to.exists());
        std::fs::create_dir(&to).unwrap();
        std::fs::write(to.join("anything"), "").unwrap();
        let error = attempt().await.unwrap_err().to_string();
        assert!(error.contains("is not empty"), "{error}");
        assert_eq!(std::fs::read_dir(&to).unwrap().count(), 1);
    }

    #[test]
    fn unknown_key_names_are_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join(PKI);
        let keys = |name: &str| Keys::from([(name.to_owned(), "key".to_owned())]);
        save_keys(&dir, &keys("api-ca.key")).unwrap();
        assert_eq!(files::read(&dir.join("api-ca.key")).unwrap(), "key");
        for name in ["../escaped", "/tmp/escaped", "admin.key"] {
            assert!(save_keys(&dir, &keys(name)).is_err(), "{name}");
        }
    }
}
