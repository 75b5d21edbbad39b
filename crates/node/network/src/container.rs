//! What differs if the agent runs in a node container: it has a network namespace of its own, but the file system of the engine's
//! machine, which need not have `nft` and whose resolvers may be out of reach. Both come from the container's own files instead.
//!
//! Namespaces belong to the whole process, so this is recorded once for all of it.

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

pub(crate) fn root() -> Option<&'static Path> {
    ROOT.get().map(PathBuf::as_path)
}

pub(crate) fn nft() -> Command {
    let Some(dir) = root().map(|root| root.join(NFT_DIR)) else {
        return Command::new("nft");
    };
    let (program, loader) = (dir.join("nft"), dir.join(LOADER));
    if !loader.exists() {
        return Command::new(program);
    }
    // The kernel would look for the loader in the machine's file system.
    let mut command = Command::new(loader);
    command.arg("--library-path").arg(dir).arg(program);
    command
}
