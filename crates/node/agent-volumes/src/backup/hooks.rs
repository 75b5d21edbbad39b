//! The commands that run in a pod before and after the backup of its volume.
//!
//! The commands are annotations of the pod rather than the claim, because a user who may edit a
//! claim does not necessarily have the right to run commands in its pods.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_agent_core::events::shorten;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_runtime::Runtime;
use kontiki_volume_backup::api::ANNOTATION_PREFIX;

use super::Consumer;

const DEFAULT_TIMEOUT_S: u64 = 10 * 60;
const MAX_TIMEOUT_S: u64 = 6 * 60 * 60;
/// How much of a failed command's output is reported.
const MAX_OUTPUT_BYTES: usize = 600;

#[derive(Debug)]
pub(super) struct Hooks {
    pod: String,
    container: String,
    /// `None` unless the container is running.
    container_id: Option<String>,
    before: Option<Vec<String>>,
    after: Option<Vec<String>>,
    timeout: Duration,
    /// The directory that is backed up in place of the volume; empty for the whole volume.
    pub(super) directory: PathBuf,
}

impl Hooks {
    /// Returns `None` if the pod has no annotations for this volume.
    pub(super) fn of(consumer: &Consumer) -> Result<Option<Self>> {
        let invalid = || format!("invalid annotation of the pod {}", consumer.pod.name());
        Self::parse(consumer).with_context(invalid)
    }

    fn parse(consumer: &Consumer) -> Result<Option<Self>> {
        let pod = &consumer.pod;
        let mut values: BTreeMap<&str, &str> = (pod.metadata.annotations.iter().flatten())
            .filter_map(|(key, value)| Some((key.strip_prefix(ANNOTATION_PREFIX)?, value.trim())))
            .collect();
        if values.is_empty() {
            return Ok(None);
        }
        if let Some(volume) = values.remove("volume") {
            ensure!(
                pod.used_volumes().iter().any(|it| it.name == volume),
                "{ANNOTATION_PREFIX}volume: the pod mounts no volume {volume:?}"
            );
            if !consumer.volumes.iter().any(|name| name == volume) {
                return Ok(None);
            }
        }
        let first = pod.spec().containers.first().map_or("", |it| &it.name);
        let container = values.remove("container").unwrap_or(first);
        ensure!(
            pod.container(container).is_some(),
            "{ANNOTATION_PREFIX}container: the pod has no container {container:?}"
        );
        let timeout_s = values
            .remove("timeout-seconds")
            .map_or(Some(DEFAULT_TIMEOUT_S), |text| text.parse().ok())
            .filter(|seconds| (1..=MAX_TIMEOUT_S).contains(seconds))
            .with_context(|| {
                format!("{ANNOTATION_PREFIX}timeout-seconds: expected 1 to {MAX_TIMEOUT_S}")
            })?;
        let running = consumer.running.iter().find(|(name, _)| name == container);
        let hooks = Self {
            pod: pod.name().to_owned(),
            container: container.to_owned(),
            container_id: running.map(|(_, id)| id.clone()),
            before: values.remove("before").map(command),
            after: values.remove("after").map(command),
            timeout: Duration::from_secs(timeout_s),
            directory: values.remove("directory").unwrap_or("").into(),
        };
        if let Some(unknown) = values.keys().next() {
            bail!(
                "{ANNOTATION_PREFIX}{unknown}: expected before, after, directory, container, \
                 volume or timeout-seconds"
            );
        }
        Ok(Some(hooks))
    }

    pub(super) async fn run_before(&self, runtime: &dyn Runtime) -> Result<()> {
        self.run(runtime, "before", self.before.as_deref()).await
    }

    pub(super) async fn run_after(&self, runtime: &dyn Runtime) -> Result<()> {
        self.run(runtime, "after", self.after.as_deref()).await
    }

    async fn run(&self, runtime: &dyn Runtime, name: &str, argv: Option<&[String]>) -> Result<()> {
        let Some(argv) = argv else {
            return Ok(());
        };
        let running = async {
            let id = (self.container_id.as_ref())
                .with_context(|| format!("the container {} is not running", self.container))?;
            let Ok(result) = tokio::time::timeout(self.timeout, runtime.exec(id, argv)).await
            else {
                bail!("the command was killed after {} seconds", self.timeout.as_secs());
            };
            let result = result?;
            let output = shorten(result.output.trim(), MAX_OUTPUT_BYTES);
            ensure!(result.code == 0, "exit code {}: {output}", result.code);
            Ok(())
        };
        let failed = || format!("the `{name}` command failed in the pod {}", self.pod);
        running.await.with_context(failed)
    }
}

/// A JSON array is the command itself, and any other text is a script for the container's shell.
fn command(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| ["/bin/sh", "-c", text].map(Into::into).into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    fn hooks(annotations: &[(&str, &str)]) -> Result<Option<Hooks>> {
        let annotations: BTreeMap<_, _> = (annotations.iter())
            .map(|(key, value)| (format!("{ANNOTATION_PREFIX}{key}"), value))
            .collect();
        let mounts =
            json!([{"name": "data", "mountPath": "/a"}, {"name": "logs", "mountPath": "/b"}]);
        let pod = json!({"metadata": {"name": "db", "annotations": annotations}, "spec": {
            "containers": [{"name": "main", "volumeMounts": mounts}, {"name": "tools"}],
            "volumes": [{"name": "data"}, {"name": "logs"}]}});
        Hooks::of(&Consumer {
            pod: Arc::new(serde_json::from_value(pod).unwrap()),
            volumes: vec!["data".into()],
            running: vec![("tools".into(), "id".into())],
        })
    }

    #[test]
    fn annotations_select_the_commands_the_container_and_the_volume() {
        let found =
            hooks(&[("before", "[ -e a ]\n"), ("after", r#"["rm", "a b"]"#)]).unwrap().unwrap();
        assert_eq!(found.before.unwrap(), ["/bin/sh", "-c", "[ -e a ]"]);
        assert_eq!(found.after.unwrap(), ["rm", "a b"]);
        assert_eq!((&*found.container, found.container_id), ("main", None));
        let found = hooks(&[("container", "tools"), ("volume", "data")]);
        assert_eq!(found.unwrap().unwrap().container_id.unwrap(), "id");
        assert!(hooks(&[]).unwrap().is_none());
        assert!(hooks(&[("before", "sync"), ("volume", "logs")]).unwrap().is_none());
    }

    #[test]
    fn mistakes_in_annotations_are_errors() {
        for (key, value) in [
            ("befor", "sync"),
            ("container", "other"),
            ("volume", "other"),
            ("timeout-seconds", "0"),
            ("timeout-seconds", "5m"),
        ] {
            let error = format!("{:#}", hooks(&[(key, value)]).unwrap_err());
            assert!(error.contains(&format!("/{key}: ")), "{error}");
        }
    }
}
