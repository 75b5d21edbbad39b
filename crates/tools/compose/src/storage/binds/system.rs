//! The paths that every node has for itself, and that hold no data of a service.

use std::path::Path;

/// Directories whose files every node has for itself.
const SYSTEM_TREES: [&str; 24] = [
    "/boot",
    "/dev",
    "/etc/ssl/certs",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/bin",
    "/usr/local/lib",
    "/usr/local/sbin",
    "/usr/local/share/ca-certificates",
    "/usr/sbin",
    "/usr/share/ca-certificates",
    "/usr/share/fonts",
    "/usr/share/zoneinfo",
    "/var/lib/docker/containers",
    "/var/log",
    "/var/run",
];
/// Likewise, but without what is below them.
const SYSTEM_PATHS: [&str; 16] = [
    "/",
    "/etc",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/tmp",
    "/usr",
    "/usr/src",
    "/var/lib/docker",
    "/var/lib/docker/volumes",
];

pub(super) fn is_system(path: &Path) -> bool {
    SYSTEM_TREES.iter().any(|it| path.starts_with(it))
        || SYSTEM_PATHS.iter().any(|it| path == Path::new(it))
        || path.extension().is_some_and(|it| it == "sock")
}
