//! The capabilities that a container adds and drops.
//!
//! containerd applies `add: [ALL]`, then `drop: [ALL]`, then the other additions, then the other
//! drops, and ignores unknown names. Docker lets additions win and refuses unknown names, so Docker
//! is given lists that have the same result under both rules.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use k8s_openapi::api::core::v1::Container;

const ALL: &str = "ALL";

/// Linux's capabilities in the order of their numbers.
const NAMES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP \
    LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE \
    SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME \
    SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG \
    WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE";

/// The name of a capability as the engine takes it. `None` if this kernel does not have it.
fn canonical(name: &str) -> Option<&'static str> {
    static LAST: LazyLock<usize> = LazyLock::new(|| {
        let last = std::fs::read_to_string("/proc/sys/kernel/cap_last_cap").unwrap_or_default();
        last.trim().parse().unwrap_or(usize::MAX)
    });
    let name = name.to_ascii_uppercase();
    let name = name.strip_prefix("CAP_").unwrap_or(&name);
    let known = NAMES.split(' ').take(LAST.saturating_add(1));
    known.chain([ALL]).find(|known| *known == name)
}

/// The names in `add` and in `drop`.
fn requested(container: &Container) -> [&[String]; 2] {
    let context = container.security_context.as_ref();
    let lists = context
        .and_then(|context| context.capabilities.as_ref())
        .map(|it| [&it.add, &it.drop].map(|it| it.as_deref().unwrap_or_default()));
    lists.unwrap_or_default()
}

/// The capabilities that the engine has to add, and those that it has to drop.
pub fn resolve(container: &Container) -> (Vec<String>, Vec<String>) {
    let known = |names: &[String]| names.iter().filter_map(|name| canonical(name)).collect();
    let [added, dropped]: [BTreeSet<&str>; 2] = requested(container).map(known);
    let added = added.difference(&dropped).map(|name| (*name).to_owned());
    (added.collect(), dropped.iter().copied().map(str::to_owned).collect())
}

/// A warning about the names that [`resolve`] ignores, if there are any.
pub fn warning(container: &Container) -> Option<String> {
    let names = requested(container).into_iter().flatten();
    let unknown: Vec<_> = names.filter(|name| canonical(name).is_none()).collect();
    (!unknown.is_empty())
        .then(|| format!("Ignoring capabilities that this node's kernel lacks: {unknown:?}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn container(add: &[&str], drop: &[&str]) -> Container {
        let context = json!({"capabilities": {"add": add, "drop": drop}});
        serde_json::from_value(json!({"name": "c", "securityContext": context})).unwrap()
    }

    #[test]
    fn drops_win_in_any_spelling() {
        let (added, dropped) = resolve(&container(&["net_admin", "NET_RAW"], &["cap_net_raw"]));
        assert_eq!(added, ["NET_ADMIN"]);
        assert_eq!(dropped, ["NET_RAW"]);
        let (added, dropped) = resolve(&container(&["ALL", "CAP_CHOWN"], &["all"]));
        assert_eq!(added, ["CHOWN"]);
        assert_eq!(dropped, ["ALL"]);
    }

    #[test]
    fn unknown_names_are_ignored_with_a_warning() {
        let container = container(&["NET_BIND", "KILL"], &["none"]);
        assert_eq!(resolve(&container), (vec!["KILL".to_owned()], Vec::new()));
        let warning = warning(&container).unwrap();
        assert!(warning.ends_with(r#"["NET_BIND", "none"]"#), "{warning}");
    }

    #[test]
    fn names_are_at_their_numbers() {
        let names: Vec<_> = NAMES.split(' ').collect();
        let some = [names[21], names[24], names[40]];
        assert_eq!(some, ["SYS_ADMIN", "SYS_RESOURCE", "CHECKPOINT_RESTORE"]);
    }
}
