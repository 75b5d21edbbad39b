//! Turns the pod template of a deployed workload into that of a one-off container. The result
//! matches what `overrides` makes of a service in a Compose file.

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::{Capabilities, Container, Volume};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_pod_options::{LIFECYCLE_ANNOTATION, POD_ANNOTATION, PodOptions};
use serde_json::json;

use super::RunArgs;
use crate::cluster::Existing;
use crate::fields::{non_empty, push_unique, set_annotation};
use crate::storage::anonymous;
use crate::workload::Workload;

fn set_options(workload: &mut Workload, options: &PodOptions) {
    set_annotation(workload.pod_metadata_mut(), POD_ANNOTATION, &json!(options).to_string());
}

/// A copy of a workload with only one container, and without what makes a pod a member of the
/// service.
pub(super) fn isolate(
    deployed: &Workload,
    container: &str,
    service: &str,
    existing: &Existing,
) -> Result<Workload> {
    let mut workload = deployed.clone();
    let mut options = workload.pod_options()?;
    options.containers.retain(|name, _| name == container);
    // The names of the service have to lead to its regular containers.
    options.own_names.clear();
    options.hostname = None;
    set_options(&mut workload, &options);

    let metadata = workload.pod_metadata_mut();
    // A Job would adopt a pod with these labels.
    let labels = metadata.labels.get_or_insert_default();
    labels.retain(|key, _| !key.ends_with("controller-uid") && !key.ends_with("job-name"));
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| !key.starts_with("backup.kontiki.io/"));

    let spec = workload.pod_spec_mut();
    spec.containers.retain(|it| it.name == container);
    spec.hostname = None;
    spec.hostname_override = None;
    spec.topology_spread_constraints = None;
    if let Some(affinity) = &mut spec.affinity {
        affinity.pod_anti_affinity = None;
    }
    let own = spec.containers.first_mut().context("the service has no container")?;
    own.ports = None;
    own.startup_probe = None;
    if let Some(lifecycle) = &mut own.lifecycle {
        lifecycle.pre_stop.take_if(|it| it.sleep.is_some());
    }
    // As under Compose, the container gets anonymous volumes of its own.
    for mount in own.volume_mounts.or_empty() {
        let anonymous = anonymous::claim_name(existing, service, &mount.mount_path);
        for volume in spec.volumes.iter_mut().flatten().filter(|it| it.name == mount.name) {
            if volume.persistent_volume_claim.take_if(|it| it.claim_name == anonymous).is_some() {
                volume.empty_dir = Some(Default::default());
            }
        }
    }
    drop_unused_volumes(&mut workload);
    Ok(workload)
}

fn drop_unused_volumes(workload: &mut Workload) {
    let spec = workload.pod_spec_mut();
    let mounts = Vec::from_iter(spec.containers.iter().flat_map(|it| it.volume_mounts.or_empty()));
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|volume| mounts.iter().any(|it| it.name == volume.name));
    }
}

/// Applies the flags of `run` to the result of [`isolate`]. `flags` is the conversion of a service
/// that has nothing but these flags.
pub(super) fn apply_flags(
    workload: &mut Workload,
    flags: &Workload,
    args: &RunArgs,
    has_entrypoint: bool,
) -> Result<()> {
    let given = flags.containers().first().context("the service has no container")?;
    let given_options = flags.pod_options()?.containers.remove(&given.name).unwrap_or_default();
    let mut pod_options = workload.pod_options()?;
    let spec = workload.pod_spec_mut();
    let own = spec.containers.first_mut().context("the service has no container")?;
    let options = pod_options.containers.entry(own.name.clone()).or_default();
    if args.overrides.entrypoint.is_some() {
        own.command.clone_from(&given.command);
        own.args.clone_from(&given.args);
        options.no_entrypoint = given_options.no_entrypoint;
    } else if given.args.is_some() && (options.no_entrypoint || !has_entrypoint) {
        own.command.clone_from(&given.args);
        options.no_entrypoint = false;
    } else if given.args.is_some() {
        own.args.clone_from(&given.args);
    }
    if given.working_dir.is_some() {
        own.working_dir.clone_from(&given.working_dir);
    }
    own.ports.clone_from(&given.ports);
    let given_context = given.security_context.clone().unwrap_or_default();
    if args.overrides.user.is_some() {
        let context = own.security_context.get_or_insert_default();
        context.run_as_user = given_context.run_as_user;
        context.run_as_group = given_context.run_as_group;
        options.user = given_options.user;
    }
    if let Some(capabilities) = given_context.capabilities {
        change_capabilities(own, &capabilities);
    }
    for mount in given.volume_mounts.or_empty() {
        let mut sources = flags.pod_spec().into_iter().flat_map(|it| it.volumes.or_empty());
        let source = sources.find(|it| it.name == mount.name).context("a mount has no volume")?;
        // All mounts of a claim must use the same volume.
        let claim = &source.persistent_volume_claim;
        let mut volumes = spec.volumes.or_empty().iter();
        let same = volumes.find(|it| claim.is_some() && it.persistent_volume_claim == *claim);
        let name = same.map_or_else(|| format!("run-{}", mount.name), |it| it.name.clone());
        push_unique(&mut spec.volumes, Volume { name: name.clone(), ..source.clone() });
        let mut mount = mount.clone();
        mount.name = name;
        options.fill.retain(|path| *path != mount.mount_path);
        let mounts = own.volume_mounts.get_or_insert_default();
        mounts.retain(|it| it.mount_path != mount.mount_path);
        mounts.push(mount);
    }
    options.fill.extend(given_options.fill);
    // A path of the node in `--volume` ties the container to that node.
    let pin = flags.pod_spec().and_then(|it| it.affinity.as_ref()?.node_affinity.clone());
    if let Some(pin) = pin {
        let own = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
        own.required_during_scheduling_ignored_during_execution =
            pin.required_during_scheduling_ignored_during_execution;
    }
    drop_unused_volumes(workload);
    set_options(workload, &pod_options);
    let labels = flags.template().metadata.iter().flat_map(|it| it.annotations.iter().flatten());
    for (key, value) in labels.filter(|it| it.0 != POD_ANNOTATION && it.0 != LIFECYCLE_ANNOTATION) {
        set_annotation(workload.pod_metadata_mut(), key, value);
    }
    Ok(())
}

fn change_capabilities(container: &mut Container, given: &Capabilities) {
    let context = container.security_context.get_or_insert_default();
    let own = context.capabilities.get_or_insert_default();
    let merged = |own: &Option<Vec<String>>, more: &[String], opposite: &[String]| {
        let kept = own.or_empty().iter().filter(|it| !opposite.contains(it) && !more.contains(it));
        non_empty(kept.chain(more).cloned().collect())
    };
    own.add = merged(&own.add, given.add.or_empty(), given.drop.or_empty());
    own.drop = merged(&own.drop, given.drop.or_empty(), given.add.or_empty());
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::command::tests::{loaded, parse_flags};
    use crate::mapping::Warnings;
    use crate::tests::converted;

    /// The pod template for the arguments of `run`, if `web` is deployed with these keys.
    fn template(keys: &str, line: &str, has_entrypoint: bool) -> Value {
        let (project, _) = converted(&format!(
            "services:
  web: {{image: 'app:1', restart: always, {keys}}}
  sidecar: {{image: b, network_mode: 'service:web', tmpfs: /scratch}}
volumes: {{data: {{}}}}"
        ));
        let existing = Existing::new("shop", "shop", project.objects().collect()).unwrap();
        let args = parse_flags::<RunArgs>(&Vec::from_iter(line.split(' ')));
        let warnings = Warnings::default();
        let blank = loaded("name: shop\nservices: {web: {image: deployed}}\nvolumes: {data: {}}");
        let blank = args.overrides.apply(&blank, "web", args.command(), &warnings).unwrap();
        let flags = crate::convert(blank, &existing, &warnings).unwrap().services.remove(0);
        let mut workload = isolate(&existing.workloads[0], "web", "web", &existing).unwrap();
        apply_flags(&mut workload, &flags.workload, &args, has_entrypoint).unwrap();
        json!(workload.template())
    }

    #[test]
    fn container_keeps_named_volumes_but_not_the_identity_of_the_service() {
        let keys = "command: serve, ports: ['80:80'], volumes: [/cache, 'data:/data']";
        let template = template(keys, "web", true);
        let spec = &template["spec"];
        assert_eq!(spec["containers"].as_array().unwrap().len(), 1);
        assert_eq!(spec["containers"][0]["image"], "app:1");
        assert_eq!(spec["containers"][0]["args"], json!(["serve"]));
        assert!(spec["containers"][0]["ports"].is_null() && spec["hostname"].is_null());
        assert!(!template["metadata"].to_string().contains("ownNames"));
        let volumes = json!([{"name": "volume-0", "emptyDir": {}},
            {"name": "volume-1", "persistentVolumeClaim": {"claimName": "shop-data"}}]);
        assert_eq!(spec["volumes"], volumes);
    }

    #[test]
    fn flags_replace_the_deployed_fields() {
        let keys = "entrypoint: start, user: app, cap_drop: [NET_RAW], volumes: ['data:/data']";
        let line = "-u 7 -w /srv --cap-add net_raw -v data:/backup:ro web ls -l";
        let template = template(keys, line, true);
        let container = &template["spec"]["containers"][0];
        assert_eq!(container["command"], json!(["start"]));
        assert_eq!(container["args"], json!(["ls", "-l"]));
        assert_eq!(container["workingDir"], "/srv");
        assert_eq!(container["securityContext"]["runAsUser"], 7);
        assert_eq!(container["securityContext"]["capabilities"], json!({"add": ["NET_RAW"]}));
        assert!(!template["metadata"]["annotations"][POD_ANNOTATION].to_string().contains("app"));
        let backup = json!({"name": "volume-0", "mountPath": "/backup", "readOnly": true});
        assert_eq!(container["volumeMounts"][1], backup);
    }

    #[test]
    fn command_replaces_that_of_a_service_with_an_empty_entrypoint() {
        let template = template("entrypoint: [], command: migrate", "web ls", false);
        let container = &template["spec"]["containers"][0];
        assert_eq!((&container["command"], &container["args"]), (&json!(["ls"]), &Value::Null));
    }
}
