//! Finds and kills the shims that a node's containerd has started. A shim is the process that runs
//! the containers of one sandbox.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::archive;
use crate::error::{Error, cannot};
use crate::host::Host;
use crate::paths::{self, Paths};
use crate::process::{self, Process};

const ADDRESS_FLAG: &str = "-address";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shim {
    pid: i32,
    namespace: String,
    /// The id of the shim's sandbox.
    pub id: String,
    is_runc: bool,
}

pub(crate) fn list(paths: &Paths) -> Vec<Shim> {
    let shim = |pid| {
        let words = process::command_line(pid);
        let flag = |name| process::flag_value(&words, name);
        flag(ADDRESS_FLAG).filter(|it| *it == paths.socket())?;
        Some(Shim {
            pid,
            namespace: flag("-namespace")?.to_str()?.to_owned(),
            id: flag("-id")?.to_str()?.to_owned(),
            is_runc: Path::new(words.first()?).ends_with("containerd-shim-runc-v2"),
        })
    };
    process::named("containerd-shim").into_iter().filter_map(shim).collect()
}

impl Shim {
    /// Whether this is a pod's shim that runs no container. Only runc's shim can be checked,
    /// because its containers are its child processes. Other shims may run their containers
    /// elsewhere.
    pub fn is_idle(&self, parents: &BTreeSet<i32>) -> bool {
        self.is_runc && self.namespace == paths::CRI_NAMESPACE && !parents.contains(&self.pid)
    }

    pub async fn kill(&self, paths: &Paths, host: &Host) -> Result<(), Error> {
        if let Some(process) = Process::with_flag(self.pid, "-id", Path::new(&self.id)) {
            process.kill().await?;
        }
        remove_socket(paths, host, &Path::new(&self.namespace).join(&self.id))
    }
}

/// Removes the socket of a dead shim. The socket's name is computed as in containerd's
/// `shim.SocketAddress`. `bundle` ends with `NAMESPACE/ID`.
pub(crate) fn remove_socket(paths: &Paths, host: &Host, bundle: &Path) -> Result<(), Error> {
    let mut name = paths.socket();
    name.extend(bundle.parent().and_then(Path::file_name).into_iter().chain(bundle.file_name()));
    let hash = archive::sha256(name.as_os_str().as_bytes()).map_err(cannot("read", bundle))?;
    paths::remove(&host.standard_dir().join("s").join(hash))
}
