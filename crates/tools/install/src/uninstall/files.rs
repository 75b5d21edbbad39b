//! Deletes Kontiki's data, configs, units and program, and nothing else.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use kontiki_config::{AgentConfig, GatewayConfig, PKI, ServerConfig};
use kontiki_daemon::{data_dir, mounts};

use crate::machine::{CONFIG_DIR, Machine, Role, RoleConfig, STATE_DIR, remove_file};
use crate::units::{LOCAL_PROGRAM, LOCAL_UNITS, PACKAGED_PROGRAM, TEMPLATE};

/// The files that a replica creates in its data directory, up to the first dot of the name. Only a
/// role's own files are deleted from a directory that an administrator has chosen, because it may
/// be shared, like `/srv`. The identity and the keys come last: as long as they exist, a repeated
/// `uninstall` knows what the directory is.
const SERVER_FILES: &[&str] = &[
    "had-store",
    "had-vote",
    "inherited",
    "manifests",
    "other-cluster",
    "store",
    "superseded",
    "kubeconfig",
    "identity",
];
/// The files that a node creates in its data directory, in the same form as [`SERVER_FILES`].
const AGENT_FILES: &[&str] = &[
    "access-log",
    "checkpoints",
    "cluster-id",
    "cluster-images",
    "cni",
    "containerd.d",
    "cri",
    "device-plugins",
    "devices",
    "firewalld",
    "imported-images",
    "kept-logs",
    "kubelet-port",
    "loaded-images",
    "local-volumes",
    "network",
    "pods",
    "pulled-images",
    "runtime",
    "runtime-switch",
    "seccomp",
    "static-pods",
    "traffic",
    "unsynced-images",
    "volume-claims",
    "volume-copies",
];
/// The files that all roles create. If several roles share a directory, these files are removed
/// with the last role.
const COMMON_FILES: &[&str] = &["config-checked", "upgrade", "replicas", "pki"];
/// The suffixes that may follow the names above.
const DATA_SUFFIXES: [&str; 5] = ["", ".json", ".toml", ".before-recovery", ".recovered"];
/// The units of `cluster-configs/` that save snapshots.
const SNAPSHOT_UNITS: [&str; 2] = ["kontiki-snapshot.timer", "kontiki-snapshot.service"];
const SNAPSHOT_DIR: &str = "/var/backups/kontiki";
/// systemd's record of when the timer last fired.
const SNAPSHOT_STAMP: &str = "/var/lib/systemd/timers/stamp-kontiki-snapshot.timer";
/// The shell completions that `install.sh` installs beside the program.
const COMPLETIONS: [&str; 3] = [
    "/usr/local/share/bash-completion/completions/kontiki",
    "/usr/local/share/fish/vendor_completions.d/kontiki.fish",
    "/usr/local/share/zsh/site-functions/_kontiki",
];
/// The cgroup that systemd creates for the instances of the template.
const SLICE: &str = "system-kontiki.slice";

/// Deletes the data, the config, the token and the drop-ins of a service that has been stopped.
pub fn remove_role<T: RoleConfig>(
    machine: &Machine,
    config: &T,
    left: &mut Vec<String>,
) -> Result<()> {
    let dir = config.data_dir();
    let is_default = dir == machine.path(T::default().data_dir());
    let real = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let others = other_data_dirs(machine, T::ROLE)?;
    let mut names = match T::ROLE {
        Role::Server => SERVER_FILES.to_vec(),
        Role::Agent => AGENT_FILES.to_vec(),
        Role::Gateway => Vec::new(),
    };
    if !others.contains(&real) {
        names.extend_from_slice(COMMON_FILES);
    }
    let records = records(machine)?;
    let is_shared = others.iter().chain(&records).any(|path| path.starts_with(&real));
    // Without a config file, as in a second run, the other files in the directory may belong to
    // anyone.
    let is_known = machine.config(T::ROLE).exists();
    let is_own = is_default && is_known && !dir.is_symlink() && !is_shared;
    remove_data(dir, &names, is_own, left)?;
    let drop_ins = format!("{LOCAL_UNITS}/{}.d", T::ROLE.unit());
    remove_all(&machine.path(drop_ins))?;
    remove_file(&machine.token(T::ROLE))?;
    remove_file(&data_dir::record_file(&machine.config(T::ROLE)))?;
    remove_file(&machine.previous_config(T::ROLE))?;
    remove_file(&machine.config(T::ROLE))
}

/// The real paths of the data directories of the other roles that are still installed.
fn other_data_dirs(machine: &Machine, role: Role) -> Result<Vec<PathBuf>> {
    let server = machine.load_resolved::<ServerConfig>()?;
    let agent = machine.load_resolved::<AgentConfig>()?;
    let gateway = machine.load_resolved::<GatewayConfig>()?;
    let dirs = [
        (Role::Server, server.map(|it| it.data_dir)),
        (Role::Agent, agent.map(|it| it.data_dir)),
        (Role::Gateway, gateway.map(|it| it.data_dir)),
    ];
    let others = dirs.into_iter().filter(|(other, _)| *other != role);
    let real = others.filter_map(|(_, dir)| dir?.canonicalize().ok());
    Ok(real.collect())
}

/// The real paths of the replica's backups and audit log, which are meant to outlast it.
fn records(machine: &Machine) -> Result<Vec<PathBuf>> {
    let config = machine.load::<ServerConfig>()?.unwrap_or_default();
    let backups = config.backup.map(|it| PathBuf::from(it.to));
    let paths = backups.into_iter().chain(config.audit_log_file);
    Ok(paths.filter_map(|path| path.canonicalize().ok()).collect())
}

/// Deletes a data directory: everything in it if it `is_own`, and otherwise the files with these
/// names.
fn remove_data(dir: &Path, names: &[&str], is_own: bool, left: &mut Vec<String>) -> Result<()> {
    let Ok(real) = dir.canonicalize() else {
        return Ok(());
    };
    let mut paths = Vec::new();
    let mut entries = list(&real);
    for &name in names {
        let is_match = |path: &mut PathBuf| {
            let found = file_name(path);
            let suffix = found.trim_end_matches(".new").strip_prefix(name);
            suffix.is_some_and(|suffix| DATA_SUFFIXES.contains(&suffix))
        };
        paths.extend(entries.extract_if(.., is_match));
    }
    if is_own {
        paths.splice(..0, entries);
    }
    refuse_mounts(&paths)?;
    paths.iter().try_for_each(|path| remove_all(path))?;
    // Another role that keeps its keys here may reach them through the same link.
    if dir.is_symlink() && !real.join(PKI).exists() {
        remove_file(dir)?;
    }
    let kept =
        format!("{} is kept, because it has other files or is a mount point", real.display());
    left.retain(|task| *task != kept);
    if fs::remove_dir(&real).is_err() {
        left.push(kept);
    }
    Ok(())
}

/// Fails if something is mounted at or below one of these canonical paths.
pub fn refuse_mounts(paths: &[PathBuf]) -> Result<()> {
    check_no_mounts(paths, &mounts::current()?)
}

/// A volume that is still mounted holds data that belongs to others, such as an NFS share.
fn check_no_mounts(paths: &[PathBuf], mounted: &[PathBuf]) -> Result<()> {
    for point in mounted {
        if paths.iter().any(|path| point.starts_with(path)) {
            let point = point.display();
            bail!(
                "{point} is still mounted, and its files would be deleted too. Unmount it, and try \
                 again."
            );
        }
    }
    Ok(())
}

pub async fn remove_snapshot_timer(machine: &Machine) -> Result<()> {
    for unit in SNAPSHOT_UNITS {
        machine.systemd().disable_and_stop(unit).await?;
        remove_file(&machine.path(LOCAL_UNITS).join(unit))?;
        remove_all(&machine.path(LOCAL_UNITS).join(format!("{unit}.d")))?;
    }
    remove_file(&machine.path(SNAPSHOT_STAMP))
}

/// The files that all roles share, except for the program.
fn shared(machine: &Machine) -> Vec<PathBuf> {
    let units = Role::ALL
        .map(Role::unit)
        .into_iter()
        .chain([TEMPLATE.to_owned()])
        .flat_map(|unit| [format!("{unit}.d"), unit])
        .map(|name| machine.path(LOCAL_UNITS).join(name));
    units.chain([machine.path(CONFIG_DIR)]).collect()
}

pub fn has_shared(machine: &Machine) -> bool {
    shared(machine).iter().any(|path| path.exists())
}

/// The program, if it is where `install` and `install.sh` put it.
pub fn local_program(machine: &Machine) -> Option<PathBuf> {
    Some(machine.path(LOCAL_PROGRAM)).filter(|path| path.exists())
}

/// Deletes the files that the services have shared. The files of a package are left to the package
/// manager.
pub async fn remove_shared(
    machine: &Machine,
    keep_program: bool,
    left: &mut Vec<String>,
) -> Result<()> {
    machine.systemd().disable_and_stop(SLICE).await?;
    shared(machine).iter().try_for_each(|path| remove_all(path))?;
    let state = machine.path(STATE_DIR);
    if state.exists() && fs::remove_dir(&state).is_err() {
        let state = state.display();
        left.push(format!("{state} is kept, because it has other files or is a mount point"));
    }
    // An interrupted installation or upgrade may have left a partial copy beside the program.
    let program = machine.path(LOCAL_PROGRAM);
    for path in list(program.parent().unwrap_or(&program)) {
        let name = file_name(&path);
        if name.starts_with(".kontiki.") || name.starts_with("kontiki.upgrade-") {
            remove_file(&path)?;
        }
    }
    if !keep_program {
        for path in COMPLETIONS.into_iter().chain([LOCAL_PROGRAM]) {
            remove_file(&machine.path(path))?;
        }
        if machine.path(PACKAGED_PROGRAM).exists() {
            left.push(
                "remove the package: `sudo apt remove kontiki` or `sudo dnf remove kontiki`"
                    .to_owned(),
            );
        }
    }
    Ok(())
}

/// Names the files of a replica that are not deleted, because they are meant to outlast it.
pub fn list_kept(machine: &Machine, config: &ServerConfig, left: &mut Vec<String>) {
    let backups = config.backup.as_ref().map(|it| PathBuf::from(&it.to));
    for (what, path) in [
        ("the backups", backups),
        ("the snapshots", Some(machine.path(SNAPSHOT_DIR))),
        ("the audit log", config.audit_log_file.clone()),
        ("the encryption keys", config.encryption_keyring_file.clone()),
    ] {
        if let Some(path) = path.filter(|path| path.is_absolute() && path.exists()) {
            left.push(format!("delete {what} in {} when no longer needed", path.display()));
        }
    }
}

fn list(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Removes a file or a directory, if it exists. Symbolic links are not followed.
fn remove_all(path: &Path) -> Result<()> {
    if path.is_symlink() || !path.is_dir() {
        return remove_file(path);
    }
    fs::remove_dir_all(path).with_context(|| format!("cannot remove {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_data_directory_keeps_the_files_of_others() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("srv");
        for name in ["store/log", "store.before-recovery", "pki", "store.old", "www"] {
            fs::create_dir_all(dir.join(name)).unwrap();
        }
        fs::write(dir.join("identity.toml.new"), "").unwrap();
        std::os::unix::fs::symlink(dir.join("www"), dir.join("manifests")).unwrap();
        let mut left = Vec::new();
        let own = [SERVER_FILES, COMMON_FILES].concat();
        remove_data(&dir, &own, false, &mut left).unwrap();
        let mut names: Vec<String> = list(&dir).iter().map(|it| file_name(it)).collect();
        names.sort();
        assert_eq!(names, ["store.old", "www"]);
        assert_eq!(left.len(), 1);
        remove_data(&dir, &own, true, &mut left).unwrap();
        assert!(!dir.exists());
    }

    #[test]
    fn node_leaves_the_files_of_a_replica_in_the_same_directory() {
        let root = tempfile::tempdir().unwrap();
        let machine = Machine::at(root.path());
        for dir in ["srv/store", "srv/pki", "srv/pods", CONFIG_DIR] {
            fs::create_dir_all(machine.path(dir)).unwrap();
        }
        for role in [Role::Server, Role::Agent] {
            fs::write(machine.config(role), "data-dir = 'srv'").unwrap();
        }
        let agent: AgentConfig = machine.load_resolved().unwrap().unwrap();
        let server: ServerConfig = machine.load_resolved().unwrap().unwrap();
        let mut left = Vec::new();
        remove_role(&machine, &agent, &mut left).unwrap();
        let exists = |path: &str| machine.path(path).exists();
        assert!(exists("srv/store") && exists("srv/pki") && !exists("srv/pods"));
        remove_role(&machine, &server, &mut left).unwrap();
        assert!(!exists("srv") && left.is_empty(), "{left:?}");
    }

    #[test]
    fn backups_in_the_default_data_directory_stay_also_in_a_second_run() {
        let root = tempfile::tempdir().unwrap();
        let machine = Machine::at(root.path());
        let server = machine.resolve(ServerConfig::default());
        let [store, backups] = ["store", "backups"].map(|name| server.data_dir.join(name));
        for dir in [&store, &backups, &machine.path(CONFIG_DIR)] {
            fs::create_dir_all(dir).unwrap();
        }
        let text = format!("[backup]\nto = '{}'", backups.display());
        fs::write(machine.config(Role::Server), text).unwrap();
        for _ in 0..2 {
            remove_role(&machine, &server, &mut Vec::new()).unwrap();
            assert!(backups.exists() && !store.exists());
        }
    }

    #[test]
    fn nothing_is_deleted_through_a_mount() {
        let paths = [PathBuf::from("/my data/pods")];
        let table = "/dev/a /my\\040data ext4 rw 0 0\n/dev/b /my\\040data/pods2 ext4 rw 0 0\n";
        check_no_mounts(&paths, &mounts::points(table)).unwrap();
        let table = "nas:/x /my\\040data/pods/1/volumes/x nfs rw 0 0\n";
        let error = check_no_mounts(&paths, &mounts::points(table)).unwrap_err().to_string();
        assert!(error.starts_with("/my data/pods/1/volumes/x is still"), "{error}");
    }
}
