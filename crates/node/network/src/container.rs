//! Support for an agent that runs in a node container. Such an agent has a network namespace of its
//! own, but uses the file system of the engine's machine. That machine may lack `nft`, and its
//! resolvers may be unreachable, so `nft` and `resolv.conf` come from the container's own files
//! instead.
//!
//! Namespaces belong to the whole process, so the container's root is a global setting.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use tokio::process::Command;

/// The directory of the node image that holds `nft`, its libraries and its loader.
pub const NFT_DIR: &str = "nft";
const LOADER: &str = "ld.so";

static ROOT: OnceLock<PathBuf> = OnceLock::new();

/// Records that this process runs in a node container, whose own files are below `root`.
pub fn set_root(root: PathBuf) {
    ROOT.get_or_init(|| root);
}

/// The container's own files; `None` unless this process runs in a node container.
pub fn root() -> Option<&'static Path> {
    ROOT.get().map(PathBuf::as_path)
}

pub(crate) fn nft() -> Command {
    let Some(dir) = root().map(|root| root.join(NFT_DIR)) else {
        return Command::new("nft");
    };
    let program = dir.join("nft");
    let loader = dir.join(LOADER);
    if !loader.exists() {
        return Command::new(program);
    }
    // The kernel would look for the loader in the machine's file system.
    let mut command = Command::new(loader);
    command.arg("--library-path").arg(dir).arg(program);
    command
}
