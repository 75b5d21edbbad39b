//! Tests of mirrors that need no privilege. The node test `kubelet_dir` covers the mounts.

use kontiki_base::resources::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use serde_json::{Value, json};

use super::*;
use crate::testing::{TempDir, TestAgent, agent_in, change};

/// A pod that mounts all of these volumes.
fn pod(volumes: &[Value]) -> Pod {
    let mount = |volume: &Value| json!({"name": volume["name"], "mountPath": "/v"});
    let mounts: Vec<Value> = volumes.iter().map(mount).collect();
    let spec =
        json!({"containers": [{"name": "main", "volumeMounts": mounts}], "volumes": volumes});
    let metadata = json!({"name": "app", "namespace": "shop", "uid": "u1"});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

/// Binds a claim to a PersistentVolume `pv-NAME` with each spec. Returns the volumes for a pod.
fn bind_claims(agent: &TestAgent, specs: Vec<(&str, Value)>) -> Vec<Value> {
    let mut objects = Vec::new();
    let mut volumes = Vec::new();
    for (name, mut spec) in specs {
        let volume_name = format!("pv-{name}");
        let claim = json!({"metadata": {"name": name, "namespace": "shop", "uid": name},
            "spec": {"volumeName": volume_name}, "status": {"phase": "Bound"}});
        spec["claimRef"] = json!({"name": name, "namespace": "shop", "uid": name});
        let volume = json!({"metadata": {"name": volume_name}, "spec": spec});
        objects.push(change(PERSISTENT_VOLUME_CLAIMS, "shop", name, name, &claim));
        objects.push(change(PERSISTENT_VOLUMES, "", &volume_name, &volume_name, &volume));
        volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    }
    agent.cache.apply(true, objects);
    volumes
}

#[test]
fn volumes_have_the_paths_that_a_kubelet_gives_them() {
    let agent = agent_in(None);
    let driver = json!({"driver": "disks.example", "volumeHandle": "h"});
    let built_in = json!({"driver": kontiki_apimachinery::volumes::LOCAL_PATH,
        "volumeHandle": "h", "volumeAttributes": {"node": "n1"}});
    let specs = vec![
        ("default", json!({"csi": built_in})),
        ("disk", json!({"local": {"path": "/mnt/disk"}})),
        ("raw", json!({"local": {"path": "/dev/sdb"}, "volumeMode": "Block"})),
        ("share", json!({"nfs": {"server": "s", "path": "/"}})),
        ("lun", json!({"csi": driver, "volumeMode": "Block"})),
        ("published", json!({"csi": driver})),
        ("host-claim", json!({"hostPath": {"path": "/srv"}})),
    ];
    let mut volumes = bind_claims(&agent, specs);
    volumes.extend([
        json!({"name": "a", "emptyDir": {}}),
        json!({"name": "b", "configMap": {"name": "x"}}),
        json!({"name": "c", "secret": {}}),
        json!({"name": "d", "downwardAPI": {}}),
        json!({"name": "e", "projected": {}}),
        json!({"name": "f", "nfs": {"server": "s", "path": "/"}}),
        json!({"name": "host", "hostPath": {"path": "/srv"}}),
        json!({"name": "image", "image": {}}),
        json!({"name": "unbound", "persistentVolumeClaim": {"claimName": "missing"}}),
    ]);
    let pod = pod(&volumes);
    let describe = |it: Mirror| format!("{:?} {}", it.kind, it.path.display());
    let found: Vec<String> = agent.volumes.mirrors(&pod).map(describe).collect();
    let expected = [
        "Persistent volumes/kubernetes.io~csi/pv-default/mount",
        "Persistent volumes/kubernetes.io~local-volume/pv-disk",
        "Device volumeDevices/kubernetes.io~local-volume/pv-raw",
        "Nfs volumes/kubernetes.io~nfs/pv-share",
        "Device volumeDevices/kubernetes.io~csi/pv-lun",
        "Ephemeral volumes/kubernetes.io~empty-dir/a",
        "Ephemeral volumes/kubernetes.io~configmap/b",
        "Ephemeral volumes/kubernetes.io~secret/c",
        "Ephemeral volumes/kubernetes.io~downward-api/d",
        "Ephemeral volumes/kubernetes.io~projected/e",
        "Nfs volumes/kubernetes.io~nfs/f",
    ];
    assert_eq!(found, expected);
}

#[test]
fn block_device_is_linked_until_its_pod_is_gone() {
    let dir = TempDir::new();
    let agent = agent_in(Some(dir.clone()));
    let volumes = &agent.volumes;
    let device = dir.join("device");
    fs::write(&device, "blocks").unwrap();
    let spec = json!({"local": {"path": device}, "volumeMode": "Block"});
    let pod = pod(&bind_claims(&agent, vec![("raw", spec)]));
    kubelet_dir::enter(agent.csi.root(), &agent.node).unwrap();
    volumes.ensure_mirrors(&pod);
    volumes.sweep_mirrors(|uid| uid == "u1");
    let link = volumes.mirror_dir("u1").join(DEVICES).join(LOCAL).join("pv-raw");
    assert_eq!(fs::read_link(link).unwrap(), device);
    volumes.sweep_mirrors(|_| false);
    assert!(!volumes.mirror_dir("u1").exists() && device.exists());

    fs::write(agent.csi.root().join("cpu_manager_state"), "").unwrap();
    volumes.ensure_mirrors(&pod);
    assert!(!volumes.mirror_dir("u1").exists(), "the directory belongs to a kubelet");
}

#[test]
fn removal_spares_files_published_volumes_and_the_pods_of_others() {
    let dir = TempDir::new();
    let agent = agent_in(Some(dir.clone()));
    let volumes = &agent.volumes;
    let own = volumes.mirror_dir("own");
    let foreign = volumes.mirror_dir("foreign");
    let kept = [
        own.join("volumes/kubernetes.io~local-volume/pv/rows"),
        own.join("volumes/kubernetes.io~csi/driver/kontiki.json"),
        foreign.join(".kontiki-0123456789ab"),
    ];
    for file in &kept {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "").unwrap();
    }
    let published = own.join("volumes/kubernetes.io~csi/driver/mount");
    let stale = own.join("volumes/kubernetes.io~csi/pv");
    let others = foreign.join("volumes/p/v");
    for dir in [&published, &stale.join("mount"), &others] {
        fs::create_dir_all(dir).unwrap();
    }
    volumes.mark(&own).unwrap();
    assert!(volumes.mark(&foreign).is_err());
    volumes.remove_all_mirrors().unwrap();
    assert!(kept.iter().all(|file| file.exists()) && published.exists() && others.exists());
    assert!(!stale.exists() && volumes.mirrored_pods().is_empty());
}

#[test]
fn only_a_writable_mount_of_the_kubelets_directory_makes_a_pod_a_writer() {
    let writes = |path: &str, list: &str, is_read_only: bool| {
        let mount = json!({"name": "v", "mountPath": "/v", "readOnly": is_read_only});
        let mut spec =
            json!({"containers": [], "volumes": [{"name": "v", "hostPath": {"path": path}}]});
        spec[list] = json!([{"name": "c", "volumeMounts": [mount]}]);
        let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        is_writer(Path::new(csi::ROOT), &pod)
    };
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        assert!(writes("/var/lib/kubelet/pods/", list, false), "{list}");
        assert!(!writes("/var/lib/kubelet/pods", list, true), "{list}");
    }
    assert!(writes("/var/lib/kubelet", "containers", false));
    for path in ["/", "/var/lib/kubelet/device-plugins", "/var/lib/kubelet/pod-resources"] {
        assert!(!writes(path, "containers", false), "{path}");
    }
}
