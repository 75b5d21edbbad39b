//! Finds and removes the shims, containers and network namespaces that containerd loses track of
//! when containerd, a shim or the agent is killed.
//!
//! A pod that is starting or ending looks like a leak for a moment, so a leak is only removed if
//! two searches find it. Anything that cannot be read is assumed to be in use.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sched::{CloneFlags, setns};
use serde::Deserialize;
use tokio::net::UnixStream;

use crate::error::{Error, cannot};
use crate::paths::{self, Paths};
use crate::shims::{self, Shim};
use crate::{Containerd, cleanup, config, process};

/// The time between the two searches.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Leak {
    /// A shim that runs nothing, because the start of its sandbox was interrupted.
    Shim(Shim),
    /// The bundle of a container whose shim has died, with its mounted root file system.
    Bundle(PathBuf),
    /// A container that has no bundle, with its cgroup and any processes. After the death of a
    /// shim, containerd 2 deletes the sandbox from the OCI runtime, but not the other containers.
    Container { handler: &'static str, state: PathBuf },
    /// A network namespace that was left behind before containerd had recorded it or connected it
    /// to the network.
    NetworkNamespace(PathBuf),
}

pub(crate) async fn remove_confirmed(containerd: &Containerd) {
    let suspected = find(&containerd.paths).await;
    if suspected.is_empty() {
        return;
    }
    tokio::time::sleep(CONFIRMATION_DELAY).await;
    for leak in find(&containerd.paths).await.intersection(&suspected) {
        remove_and_log(containerd, leak).await;
    }
}

/// Deletes the containers that have no bundle, without waiting for a second search. This is used
/// when the node is cleaned up.
pub(crate) async fn remove_containers(containerd: &Containerd) {
    for leak in containers(&containerd.paths) {
        remove_and_log(containerd, &leak).await;
    }
}

async fn find(paths: &Paths) -> BTreeSet<Leak> {
    let shims = shims::list(paths);
    let mut leaks = BTreeSet::from_iter(containers(paths));
    for bundle in paths::list(&paths.cri_bundles()) {
        if has_dead_shim(&bundle, &shims).await {
            leaks.insert(Leak::Bundle(bundle));
        }
    }
    if !shims.is_empty()
        && let Ok(parents) = process::parents()
    {
        leaks.extend(shims.into_iter().filter(|it| it.is_idle(&parents)).map(Leak::Shim));
    }
    leaks.extend(unconnected_namespaces().into_iter().map(Leak::NetworkNamespace));
    leaks
}

fn containers(paths: &Paths) -> Vec<Leak> {
    let has_no_bundle = |state: &PathBuf| {
        let bundle = paths.cri_bundles().join(state.file_name().unwrap_or_default());
        bundle.try_exists().is_ok_and(|exists| !exists)
    };
    let of_handler = |handler| {
        let states = paths::list(&paths.handler_root(handler).join(paths::CRI_NAMESPACE));
        states
            .into_iter()
            .filter(has_no_bundle)
            .map(move |state| Leak::Container { handler, state })
    };
    config::oci_handlers().flat_map(of_handler).collect()
}

async fn has_dead_shim(bundle: &Path, shims: &[Shim]) -> bool {
    #[derive(Deserialize)]
    struct Bootstrap {
        address: String,
    }
    let sandbox = fs::read_to_string(bundle.join("sandbox")).ok();
    if shims.iter().any(|shim| bundle.ends_with(&shim.id) || sandbox.as_ref() == Some(&shim.id)) {
        return false;
    }
    let text = fs::read(bundle.join("bootstrap.json")).ok();
    let bootstrap = text.and_then(|text| serde_json::from_slice::<Bootstrap>(&text).ok());
    let Some(socket) = bootstrap.as_ref().and_then(|it| it.address.strip_prefix("unix://")) else {
        return false;
    };
    UnixStream::connect(socket)
        .await
        .is_err_and(|it| matches!(it.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound))
}

/// The network namespaces of sandboxes in which not even the loopback interface is up. They may
/// belong to another containerd, because their names do not show the owner. Removing them is still
/// safe, because no runtime leaves a live sandbox in that state.
fn unconnected_namespaces() -> Vec<PathBuf> {
    let mut found = cleanup::all_network_namespaces();
    let is_unconnected = |path: &PathBuf| {
        File::open(path).is_ok_and(|file| setns(file, CloneFlags::CLONE_NEWNET).is_ok())
            && getifaddrs()
                .is_ok_and(|mut all| all.all(|it| !it.flags.contains(InterfaceFlags::IFF_UP)))
    };
    // Use a temporary thread, because `setns` leaves the calling thread in another network
    // namespace.
    let thread = std::thread::Builder::new().spawn(move || {
        found.retain(is_unconnected);
        found
    });
    thread.ok().and_then(|it| it.join().ok()).unwrap_or_default()
}

async fn remove_and_log(containerd: &Containerd, leak: &Leak) {
    match remove(containerd, leak).await {
        Ok(()) => tracing::info!(?leak, "removed a resource that containerd had leaked"),
        Err(error) => tracing::warn!(
            %error,
            ?leak,
            "failed to remove a resource that containerd has leaked"
        ),
    }
}

async fn remove(Containerd { paths, host }: &Containerd, leak: &Leak) -> Result<(), Error> {
    match leak {
        Leak::Shim(shim) => shim.kill(paths, host).await,
        Leak::Bundle(bundle) => {
            cleanup::delete_container(paths, bundle).await.map_err(cannot("delete", bundle))?;
            cleanup::unmount(&bundle.join("rootfs"))?;
            paths::remove(bundle)
        }
        Leak::Container { handler, state } => {
            let program = config::oci_program(host, handler);
            cleanup::delete_state(paths, program, state).await.map_err(cannot("delete", state))
        }
        Leak::NetworkNamespace(path) => cleanup::unmount(path).and_then(|()| paths::remove(path)),
    }
}
