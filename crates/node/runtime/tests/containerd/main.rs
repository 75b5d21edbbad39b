//! Tests `Cri` against a real containerd, each feature by its effect.
//!
//! They need root, the CNI plugins in `/usr/lib/cni`, a static `busybox`, and containerd with its
//! shim, ctr and runc in the directory that `KONTIKI_CONTAINERD` names.

#![cfg(system_tests)]

mod images;
mod lifecycle;
mod node;
mod orphans;
mod settings;
mod streams;
