//! Wraps a container runtime to count and time its calls. Operations have the same names as in the
//! kubelet's metrics, where the kubelet has them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use kontiki_base::metrics::FAMILIES;
use kontiki_runtime::images::store::ImageStore;
use kontiki_runtime::registries::Registries;
use kontiki_runtime::{
    Archive, AttachSpec, Capabilities, Container, ContainerResources, ContainerSpec, Credentials,
    Disk, Event, ExecResult, ExecSpec, Fill, Image, Info, LogOptions, Result, Runtime,
    SandboxNetwork, SandboxSpec, Session, Stats, Summary,
};

use super::Timer;

pub struct InstrumentedRuntime(pub Arc<dyn Runtime>);

fn record<'a, T: 'a>(
    operation: &'static str,
    call: BoxFuture<'a, Result<T>>,
) -> BoxFuture<'a, Result<T>> {
    Box::pin(async move {
        FAMILIES.runtime_operations.with_labels(&[operation]).inc();
        let _timer = Timer::start(FAMILIES.runtime_operation_duration.with_labels(&[operation]));
        let result = call.await;
        FAMILIES.runtime_operation_errors.with_labels(&[operation]).add(u64::from(result.is_err()));
        result
    })
}

/// Methods with a default must be forwarded too, or the inner runtime's version would be skipped.
impl Runtime for InstrumentedRuntime {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn run_sandbox<'a>(&'a self, spec: &'a SandboxSpec) -> BoxFuture<'a, Result<String>> {
        record("run_podsandbox", self.0.run_sandbox(spec))
    }

    fn stop_sandbox<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        record("stop_podsandbox", self.0.stop_sandbox(id))
    }

    fn sandbox_network<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<SandboxNetwork>>> {
        record("podsandbox_status", self.0.sandbox_network(id))
    }

    fn info(&self) -> BoxFuture<'_, Result<Info>> {
        record("status", self.0.info())
    }

    fn list(&self, labels: Vec<(&'static str, String)>) -> BoxFuture<'_, Result<Vec<Summary>>> {
        record("list_containers", self.0.list(labels))
    }

    fn inspect<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Container>> {
        record("container_status", self.0.inspect(id))
    }

    fn create<'a>(&'a self, spec: &'a ContainerSpec) -> BoxFuture<'a, Result<String>> {
        record("create_container", self.0.create(spec))
    }

    fn ulimits<'a>(
        &'a self,
        spec: &'a ContainerSpec,
    ) -> BoxFuture<'a, BTreeMap<String, (i64, i64)>> {
        self.0.ulimits(spec)
    }

    fn fill<'a>(&'a self, fill: &'a Fill) -> BoxFuture<'a, Result<()>> {
        self.0.fill(fill)
    }

    fn start<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        record("start_container", self.0.start(id))
    }

    fn update<'a>(
        &'a self,
        id: &'a str,
        resources: ContainerResources,
    ) -> BoxFuture<'a, Result<()>> {
        record("update_container", self.0.update(id, resources))
    }

    fn kill<'a>(&'a self, id: &'a str, signal: &'a str) -> BoxFuture<'a, Result<()>> {
        record("stop_container", self.0.kill(id, signal))
    }

    fn remove<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        record("remove_container", self.0.remove(id))
    }

    fn exec<'a>(&'a self, id: &'a str, argv: &'a [String]) -> BoxFuture<'a, Result<ExecResult>> {
        record("exec_sync", self.0.exec(id, argv))
    }

    fn probe<'a>(&'a self, id: &'a str, argv: &'a [String]) -> BoxFuture<'a, Result<ExecResult>> {
        record("exec_sync", self.0.probe(id, argv))
    }

    fn exec_session<'a>(
        &'a self,
        id: &'a str,
        spec: &'a ExecSpec,
    ) -> BoxFuture<'a, Result<Session>> {
        record("exec", self.0.exec_session(id, spec))
    }

    fn exec_session_as<'a>(
        &'a self,
        id: &'a str,
        user: &'a str,
        spec: &'a ExecSpec,
    ) -> BoxFuture<'a, Result<Session>> {
        record("exec", self.0.exec_session_as(id, user, spec))
    }

    fn attach<'a>(&'a self, id: &'a str, spec: &'a AttachSpec) -> BoxFuture<'a, Result<Session>> {
        record("attach", self.0.attach(id, spec))
    }

    fn stats<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Stats>> {
        record("container_stats", self.0.stats(id))
    }

    fn disk<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Disk>> {
        self.0.disk(id)
    }

    fn logs<'a>(
        &'a self,
        id: &'a str,
        options: &'a LogOptions,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<Bytes>>>> {
        self.0.logs(id, options)
    }

    fn events(
        &self,
        labels: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Event>>> {
        self.0.events(labels)
    }

    fn image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<Image>>> {
        record("image_status", self.0.image(reference))
    }

    fn images(&self) -> BoxFuture<'_, Result<Vec<Image>>> {
        record("list_images", self.0.images())
    }

    fn layers<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Vec<PathBuf>>>> {
        self.0.layers(id)
    }

    fn pull<'a>(
        &'a self,
        reference: &'a str,
        credentials: Option<&'a Credentials>,
    ) -> BoxFuture<'a, Result<Image>> {
        record("pull_image", self.0.pull(reference, credentials))
    }

    fn load(&self, archive: Archive) -> BoxFuture<'_, Result<Vec<String>>> {
        self.0.load(archive)
    }

    fn save<'a>(&'a self, references: &'a [String]) -> BoxFuture<'a, Result<Archive>> {
        self.0.save(references)
    }

    fn download_slots(&self) -> BoxFuture<'_, Result<Option<usize>>> {
        self.0.download_slots()
    }

    fn configure_registries<'a>(
        &'a self,
        registries: &'a Registries,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        self.0.configure_registries(registries)
    }

    fn image_store(&self) -> Option<&dyn ImageStore> {
        self.0.image_store()
    }

    fn remove_image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<()>> {
        record("remove_image", self.0.remove_image(reference))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_and_their_failures_are_counted() {
        let runtime = InstrumentedRuntime(crate::testing::agent_in(None).runtime);
        let counts = || {
            [&FAMILIES.runtime_operations, &FAMILIES.runtime_operation_errors]
                .map(|family| family.with_labels(&["container_status"]).get())
        };
        let [n_calls, n_errors] = counts();
        assert!(runtime.inspect("absent").await.is_err());
        assert_eq!(counts(), [n_calls + 1, n_errors + 1]);
    }
}
