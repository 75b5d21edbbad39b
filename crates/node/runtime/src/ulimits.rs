//! Caps the ulimits that a container asks for at the limits of its node. A container that has the
//! capability to raise its own limits is exempt.

use std::collections::BTreeMap;

use nix::sys::resource::{Resource, getrlimit};

use crate::ContainerSpec;

/// The soft and hard limits to set; -1 for none. `open_files` is the limit that containers get by
/// default, or 0.
pub(crate) fn granted(spec: &ContainerSpec, open_files: u64) -> BTreeMap<String, (i64, i64)> {
    let limits = spec.ulimits.iter();
    limits.map(|(name, wanted)| (name.clone(), allowed(spec, name, *wanted, open_files))).collect()
}

fn allowed(spec: &ContainerSpec, name: &str, wanted: (i64, i64), open_files: u64) -> (i64, i64) {
    if has(spec, "SYS_RESOURCE") || name == "memlock" && has(spec, "IPC_LOCK") {
        return wanted;
    }
    let own = |resource: Resource| getrlimit(resource).map_or(0, |(_, hard)| hard);
    let ceiling = match name {
        "nofile" if open_files > 0 => open_files,
        "nofile" => own(Resource::RLIMIT_NOFILE),
        "core" => own(Resource::RLIMIT_CORE),
        "memlock" => own(Resource::RLIMIT_MEMLOCK),
        "nproc" => own(Resource::RLIMIT_NPROC),
        "stack" => own(Resource::RLIMIT_STACK),
        _ => 0,
    };
    // As for the kernel, -1 is the largest number.
    let capped = |limit: i64| limit.cast_unsigned().min(ceiling).cast_signed();
    (capped(wanted.0), capped(wanted.1))
}

fn has(spec: &ContainerSpec, capability: &str) -> bool {
    let is_added = spec.cap_add.iter().any(|it| it == capability || it == "ALL");
    spec.privileged || is_added && spec.cap_drop.iter().all(|it| it != capability)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_capability_raises_a_limit_above_the_nodes() {
        let limit = |capability: &str, name: &str, wanted: (i64, i64)| {
            let spec =
                ContainerSpec { cap_add: vec![capability.to_owned()], ..ContainerSpec::default() };
            allowed(&spec, name, wanted, 1000)
        };
        assert_eq!(limit("CHOWN", "nofile", (10, 20)), (10, 20));
        assert_eq!(limit("CHOWN", "nofile", (10, 2000)), (10, 1000));
        assert_eq!(limit("IPC_LOCK", "nofile", (-1, -1)), (1000, 1000));
        assert_eq!(limit("SYS_RESOURCE", "nofile", (10, 2000)), (10, 2000));
        assert_eq!(limit("IPC_LOCK", "memlock", (-1, -1)), (-1, -1));
        let (_, own) = getrlimit(Resource::RLIMIT_MEMLOCK).unwrap();
        assert_eq!(limit("CHOWN", "memlock", (0, -1)), (0, own.cast_signed()));
    }
}
