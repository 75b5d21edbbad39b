//! The temporary pods that mount claims, and the scripts that fill a claim.
//!
//! Files are extracted into `.kontiki-import` in the volume. Only a complete copy is renamed to
//! `.kontiki-imported` and then moved into place, so an interrupted import can tell its own
//! leftovers from data that it must not touch.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{
    Affinity, Container, PersistentVolumeClaimVolumeSource, Pod, PodAffinityTerm, PodAntiAffinity,
    PodSpec, PodStatus, SecurityContext, Toleration, Volume, VolumeMount, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::typed::{terminated, waiting};
use kontiki_io::output;
use serde_json::{Value, json};

use super::exec::Process;
use super::{Directory, LOST_AND_FOUND, is_running};
use crate::api::Api;
use crate::object::{Key, Object};
use crate::record::digest;
use crate::view::decode_part;

pub const HELPER_LABEL: &str = "import.kontiki.io/helper";
const CONTAINER: &str = "helper";
/// Covers provisioning a volume and pulling the image.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
/// A helper ends by itself after this time, in case the import is killed.
const LIFETIME_SECONDS: &str = "86400";

/// Fails if the volume `$1` has data. Prints a line unless a complete copy is already there.
const PREPARE: &str = r#"set -e
cd "$1"
[ ! -d .kontiki-imported ] || exit 0
for file in * .[!.]* ..?*; do
    case $file in .kontiki-import | lost+found) continue ;; esac
    if [ -e "$file" ] || [ -L "$file" ]; then
        echo "the claim already has data in this cluster. Delete it, or name it in --skip-data." >&2
        exit 1
    fi
done
rm -rf .kontiki-import
mkdir .kontiki-import
chown "$(stat -c %u:%g .)" .kontiki-import
chmod "$(stat -c %a .)" .kontiki-import
echo empty"#;
/// Extracts an archive into the path `$2` of the copy, and removes the paths in the other arguments
/// from it, in case the source could not exclude them. tar can end before its input does.
const EXTRACT: &str = r#"set -e
mkdir -p "$1/.kontiki-import/$2"
cd "$1/.kontiki-import/$2"
shift 2
tar -x -p --numeric-owner -f -
cat >/dev/null
for path; do rm -rf "./$path"; done"#;
/// Moves the copy into place, and gives the volume's root the owner and mode of the original's.
const COMMIT: &str = r#"set -e
cd "$1"
[ -d .kontiki-imported ] || mv .kontiki-import .kontiki-imported
cd .kontiki-imported
for file in * .[!.]* ..?*; do
    if [ -e "$file" ] || [ -L "$file" ]; then mv -n "./$file" ..; fi
done
cd ..
chown "$(stat -c %u:%g .kontiki-imported)" .
chmod "$(stat -c %a .kontiki-imported)" .
rmdir .kontiki-imported"#;

pub struct HelperPod<'a> {
    api: &'a Api,
    namespace: String,
    name: String,
    claims: Vec<String>,
}

impl<'a> HelperPod<'a> {
    /// A helper for at least one claim of one namespace. Its name follows from the first, so the
    /// next import finds a helper that was left behind.
    pub fn new(api: &'a Api, claims: &[&Key]) -> Self {
        Self {
            api,
            namespace: claims[0].namespace.clone(),
            name: format!("kontiki-import-{}", digest(&json!(claims[0].name))),
            claims: claims.iter().map(|it| it.name.clone()).collect(),
        }
    }

    /// Starts the pod on a node that the pod with the spec `user` can run on.
    pub async fn start_writer(&self, image: &str, user: Option<&PodSpec>) -> Result<()> {
        let user = user.cloned().unwrap_or_default();
        let others = PodAffinityTerm {
            label_selector: Some(LabelSelector {
                match_labels: Some(helper_labels()),
                match_expressions: None,
            }),
            topology_key: "kubernetes.io/hostname".to_owned(),
            ..Default::default()
        };
        let term = WeightedPodAffinityTerm { weight: 100, pod_affinity_term: others };
        let apart = PodAntiAffinity {
            preferred_during_scheduling_ignored_during_execution: Some(vec![term]),
            ..Default::default()
        };
        let affinity = Affinity {
            node_affinity: user.affinity.and_then(|it| it.node_affinity),
            pod_anti_affinity: Some(apart),
            pod_affinity: None,
        };
        let spec = PodSpec {
            node_selector: user.node_selector,
            tolerations: user.tolerations,
            affinity: Some(affinity),
            ..self.spec(image, false)
        };
        self.start(spec).await
    }

    /// Starts the pod with a read-only mount, on the node to which the volume is attached.
    pub async fn start_reader(&self, image: &str, user: Option<&Object>) -> Result<Directory> {
        let any_taint = Toleration { operator: Some("Exists".to_owned()), ..Default::default() };
        let user = user.filter(|it| is_running(it)).and_then(Object::pod_spec);
        let spec = PodSpec {
            tolerations: Some(vec![any_taint]),
            node_name: user.and_then(|it| it.node_name.clone()),
            ..self.spec(image, true)
        };
        self.start(spec).await?;
        Ok(Directory {
            pod: self.name.clone(),
            container: CONTAINER.to_owned(),
            path: mount_path(0),
            sub_path: String::new(),
            excluded: vec![LOST_AND_FOUND.to_owned()],
        })
    }

    /// Returns whether the claim still needs the files.
    pub async fn prepare(&self, claim: usize) -> Result<bool> {
        self.run(PREPARE, claim, &[]).await?.wait().await
    }

    pub async fn extract(&self, claim: usize, directory: &Directory) -> Result<Process> {
        let mut arguments = vec![directory.sub_path.as_str()];
        arguments.extend(directory.excluded.iter().map(String::as_str));
        self.run(EXTRACT, claim, &arguments).await
    }

    pub async fn commit(&self, claim: usize) -> Result<()> {
        self.run(COMMIT, claim, &[]).await?.wait().await.map(drop)
    }

    /// Deletes the pod. A failure is only a warning, because the files are not affected.
    pub async fn remove(&self) {
        if let Err(error) = self.delete().await {
            output::warn(&format!(
                "cannot delete the pod {}/{}: {error:#}",
                self.namespace, self.name
            ));
        }
    }

    pub async fn run(&self, script: &str, claim: usize, arguments: &[&str]) -> Result<Process> {
        let volume = mount_path(claim);
        let mut command = vec!["sh", "-c", script, "sh", volume.as_str()];
        command.extend_from_slice(arguments);
        Process::start(
            self.api,
            &self.namespace,
            &self.name,
            CONTAINER,
            &command,
            script == EXTRACT,
        )
        .await
    }

    fn collection(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", self.namespace)
    }

    fn path(&self) -> String {
        format!("{}/{}", self.collection(), self.name)
    }

    /// Runs as root, in order to read all files and to keep their owners.
    fn spec(&self, image: &str, is_read_only: bool) -> PodSpec {
        let mut volumes = Vec::new();
        let mut mounts = Vec::new();
        for (index, claim) in self.claims.iter().enumerate() {
            let name = format!("claim-{index}");
            mounts.push(VolumeMount {
                name: name.clone(),
                mount_path: mount_path(index),
                read_only: Some(is_read_only),
                ..Default::default()
            });
            let source =
                PersistentVolumeClaimVolumeSource { claim_name: claim.clone(), read_only: None };
            volumes.push(Volume {
                name,
                persistent_volume_claim: Some(source),
                ..Default::default()
            });
        }
        let container = Container {
            name: CONTAINER.to_owned(),
            image: Some(image.to_owned()),
            image_pull_policy: Some("IfNotPresent".to_owned()),
            command: Some(vec!["sleep".to_owned(), LIFETIME_SECONDS.to_owned()]),
            security_context: Some(SecurityContext {
                run_as_user: Some(0),
                run_as_group: Some(0),
                allow_privilege_escalation: Some(false),
                ..Default::default()
            }),
            volume_mounts: Some(mounts),
            ..Default::default()
        };
        PodSpec {
            automount_service_account_token: Some(false),
            containers: vec![container],
            restart_policy: Some("Never".to_owned()),
            termination_grace_period_seconds: Some(1),
            volumes: Some(volumes),
            ..Default::default()
        }
    }

    async fn start(&self, spec: PodSpec) -> Result<()> {
        self.delete().await?;
        let metadata = ObjectMeta {
            name: Some(self.name.clone()),
            labels: Some(helper_labels()),
            ..Default::default()
        };
        let pod = json!(Pod { metadata, spec: Some(spec), status: None });
        let response = self.api.send("POST", &self.collection(), Some(&pod)).await?;
        response.check_created().context(
            "cannot create a helper pod (it runs as root, so its namespace must allow the Pod \
             Security level baseline)",
        )?;
        let has_started = |pod: &Value| pod["status"]["phase"] != "Pending";
        let pod = self.api.poll(&self.path(), START_TIMEOUT, has_started).await?;
        let status: PodStatus = decode_part(&pod["status"])?;
        let states = status.container_statuses.or_empty().iter().flat_map(|it| {
            [waiting(it).map(|it| &it.message), terminated(it).map(|it| &it.message)]
        });
        let conditions = status.conditions.or_empty().iter().map(|it| &it.message);
        let mut messages = states.flatten().chain(conditions).map(|it| it.or_empty());
        ensure!(
            status.phase.or_empty() == "Running",
            "the helper pod did not start: {}. To use another image, pass --helper-image.",
            messages.find(|it| !it.is_empty()).unwrap_or("see its events").trim_end_matches('.')
        );
        Ok(())
    }

    /// Waits until the pod is gone, so that it holds no volume and runs no script.
    async fn delete(&self) -> Result<()> {
        let path = self.path();
        let Some(pod) = self.api.get(&path).await? else {
            return Ok(());
        };
        ensure!(
            Meta::new(&pod).labels().any(|(name, _)| name == HELPER_LABEL),
            "another pod has the name {}",
            self.name
        );
        let response = self.api.send("DELETE", &path, None).await?;
        if response.code != 404 {
            response.check()?;
        }
        let pod = self.api.poll(&path, DELETE_TIMEOUT, Value::is_null).await?;
        ensure!(pod.is_null(), "the pod {} is still terminating", self.name);
        Ok(())
    }
}

fn helper_labels() -> BTreeMap<String, String> {
    [(HELPER_LABEL.to_owned(), "true".to_owned())].into()
}

fn mount_path(claim: usize) -> String {
    format!("/claims/{claim}")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::process::Command;

    use super::*;

    /// The script's output, or `None` if it fails.
    fn run(script: &str, volume: &Path) -> Option<String> {
        let output = Command::new("sh").args(["-c", script, "sh"]).arg(volume).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn interrupted_copy_continues_and_other_files_are_never_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let volume = folder.path();
        fs::create_dir(volume.join("lost+found")).unwrap();
        assert_eq!(run(PREPARE, volume).unwrap(), "empty\n");
        fs::write(volume.join(".kontiki-import/partial"), "").unwrap();
        assert_eq!(run(PREPARE, volume).unwrap(), "empty\n");
        for name in ["a b", "-n", ".hidden", "..dots"] {
            fs::write(volume.join(".kontiki-import").join(name), name).unwrap();
        }

        // The import ends while it moves the files into place.
        fs::rename(volume.join(".kontiki-import"), volume.join(".kontiki-imported")).unwrap();
        fs::rename(volume.join(".kontiki-imported/a b"), volume.join("a b")).unwrap();
        assert_eq!(run(PREPARE, volume).unwrap(), "");
        run(COMMIT, volume).unwrap();
        let mut names =
            Vec::from_iter(fs::read_dir(volume).unwrap().map(|it| it.unwrap().file_name()));
        names.sort();
        assert_eq!(names, ["-n", "..dots", ".hidden", "a b", "lost+found"]);

        assert_eq!(run(PREPARE, volume), None);
        assert_eq!(fs::read_to_string(volume.join(".hidden")).unwrap(), ".hidden");
    }
}
