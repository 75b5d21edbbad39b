//! The memory and the disk space that the containers of the fake runtime use.

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::Fake;
use crate::{Disk, Result, Stats, labels};

#[derive(Default)]
pub(super) struct Usage {
    memory_bytes: u64,
    disk_bytes: u64,
    hanging_namespace: Option<String>,
}

impl Fake {
    pub fn set_memory_bytes(&self, bytes: u64) {
        self.0.state.lock().usage.memory_bytes = bytes;
    }

    pub fn set_disk_bytes(&self, bytes: u64) {
        self.0.state.lock().usage.disk_bytes = bytes;
    }

    /// Makes requests for memory and disk usage hang for the containers in `namespace`.
    pub fn set_measurements_hang(&self, namespace: &str) {
        self.0.state.lock().usage.hanging_namespace = Some(namespace.to_owned());
    }

    fn measurement_hangs(&self, id: &str) -> bool {
        let state = self.0.state.lock();
        let container = state.containers.get(id);
        let namespace = container.and_then(|it| it.labels.get(labels::POD_NAMESPACE));
        namespace.is_some() && namespace == state.usage.hanging_namespace.as_ref()
    }

    pub(super) fn stats_inner<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Stats>> {
        if self.measurement_hangs(id) {
            return std::future::pending().boxed();
        }
        self.ready(|state| {
            state.container(id)?;
            Ok(Stats { memory_bytes: state.usage.memory_bytes, ..Stats::default() })
        })
    }

    pub(super) fn disk_inner<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Disk>> {
        if self.measurement_hangs(id) {
            return std::future::pending().boxed();
        }
        self.ready(|state| Ok(Disk { root_bytes: state.usage.disk_bytes, ..Disk::default() }))
    }
}
