//! Recognizes system paths, such as `/proc` and `/etc/localtime`. These paths exist on every node
//! and hold no data of a service, so mounting them does not tie a service to a node.

use std::path::Path;

/// System directories, including everything below them.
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
/// System paths that only match exactly. A path below one of them may hold data.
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
