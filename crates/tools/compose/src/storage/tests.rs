//! Tests of what becomes of bind mounts, images' `VOLUME`s and Docker's volumes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_client::json::{items, text};
use kontiki_client::typed::Decode as _;
use kontiki_runtime::docker::{SystemMount, VolumeMount, VolumeSummary};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::image_volumes::{ByContainer, ImageVolumes};
use super::probe::Answer;
use super::*;
use crate::cluster::Existing;
use crate::names::{kind_of, name_of};
use crate::{Options, load};

/// A checkout of the project `shop`.
struct Checkout(TempDir);

impl Checkout {
    fn new(compose: &str, files: &[(&str, &str)]) -> Self {
        let checkout = Self(tempfile::tempdir().unwrap());
        checkout.write("compose.yaml", compose);
        for (name, content) in files {
            checkout.write(name, content);
        }
        checkout
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, content: &str) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn convert(&self, site: Site, namespace: Vec<Value>) -> Project {
        self.convert_in(self.0.path().to_str().unwrap(), &existing(site, namespace))
    }

    fn convert_in(&self, folder: &str, existing: &Existing) -> Project {
        let options = Options {
            files: vec![self.path("compose.yaml").into()],
            project_name: Some("shop".to_owned()),
            project_directory: Some(folder.into()),
            environment: Some([("PWD".to_owned(), folder.to_owned())].into()),
            ..Options::default()
        };
        let warnings = Warnings::default();
        crate::convert(load(&options, &warnings).unwrap(), existing, &warnings).unwrap()
    }
}

fn existing(site: Site, namespace: Vec<Value>) -> Existing {
    let mut existing = Existing::new("shop", "shop", namespace).unwrap();
    existing.site = site;
    existing
}

fn with_volumes(volumes: &str) -> String {
    format!("services: {{web: {{image: a, volumes: [{volumes}]}}}}")
}

fn objects(project: &Project) -> Vec<Value> {
    project.objects().collect()
}

fn spec(project: &Project, service: usize) -> Value {
    json!(project.services[service].workload.pod_spec())
}

/// The volume that the first container of a service mounts at a path, or `null`.
fn source(project: &Project, service: usize, path: &str) -> Value {
    let spec = spec(project, service);
    let mounts = items(&spec["containers"][0]["volumeMounts"]);
    let Some(mount) = mounts.iter().find(|it| it["mountPath"] == path) else { return Value::Null };
    items(&spec["volumes"]).iter().find(|it| it["name"] == mount["name"]).unwrap().clone()
}

fn claim(project: &Project, service: usize, path: &str) -> String {
    source(project, service, path)["persistentVolumeClaim"]["claimName"].as_str().unwrap().into()
}

fn pinned_node(project: &Project) -> Value {
    let affinity = &spec(project, 0)["affinity"]["nodeAffinity"];
    let terms = &affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    terms[0]["matchFields"][0]["values"][0].clone()
}

#[test]
fn configuration_is_shipped_to_servers_alike_from_each_checkout() {
    let compose = with_volumes(
        "'./a.conf:/a.conf', './initdb:/docker-entrypoint-initdb.d', '${PWD}/site:/site:ro', \
         '/etc/localtime:/etc/localtime', '/var/run/docker.sock:/docker.sock'",
    );
    let files = [("a.conf", "a"), ("initdb/sub/1.sh", "b"), ("site/index.html", "c")];
    let [first, second] = [0o755, 0o775].map(|mode| {
        let checkout = Checkout::new(&compose, &files);
        let script = checkout.path("initdb/sub/1.sh");
        fs::set_permissions(script, fs::Permissions::from_mode(mode)).unwrap();
        let local = checkout.convert(Site::Local, Vec::new());
        assert_eq!(source(&local, 0, "/a.conf")["hostPath"]["path"], checkout.path("a.conf"));
        checkout.convert(Site::Servers, Vec::new())
    });
    assert_eq!(objects(&first), objects(&second));
    assert!(first.missing.is_empty() && first.storage.node_paths.is_empty());
    let scripts = source(&first, 0, "/docker-entrypoint-initdb.d");
    assert_eq!(scripts["secret"]["items"][0]["mode"], 0o755);
    assert_eq!(spec(&first, 0)["containers"][0]["volumeMounts"][0]["subPath"], "content");
    assert_eq!(shipped(&first, &source(&first, 0, "/a.conf")), json!({"content": "YQ=="}));
    assert_eq!(first.shared.len(), 3);
    assert_eq!(shipped(&first, &scripts), json!({"sub/1.sh": "Yg=="}));
    assert_eq!(shipped(&first, &source(&first, 0, "/site")), json!({"index.html": "Yw=="}));
    assert_eq!(source(&first, 0, "/etc/localtime")["hostPath"]["path"], "/etc/localtime");
}

/// The files that a pod with this volume gets from the project's Secret, by their paths.
fn shipped(project: &Project, volume: &Value) -> Value {
    let secret = project.shared.iter().find(|it| volume["secret"]["secretName"] == name_of(it));
    let data = &secret.unwrap()["data"];
    let files = items(&volume["secret"]["items"]).iter();
    files.map(|it| (text(&it["path"]), data[text(&it["key"])].clone())).collect()
}

#[test]
fn a_new_shipped_file_does_not_replace_one_of_the_running_pods() {
    let checkout = Checkout::new(&with_volumes("'./site:/site:ro'"), &[("site/index.html", "a")]);
    let first = checkout.convert(Site::Servers, Vec::new());
    let volume = source(&first, 0, "/site");
    checkout.write("site/.htpasswd", "b");
    // Also test a running pod with the key `file-0`, as earlier versions generated it.
    let key = text(&volume["secret"]["items"][0]["key"]);
    for running_key in [key, "file-0"] {
        let with_key = |it: &Value| -> Value {
            serde_json::from_str(&it.to_string().replace(key, running_key)).unwrap()
        };
        let next = checkout.convert(Site::Servers, objects(&first).iter().map(with_key).collect());
        assert_eq!(shipped(&next, &with_key(&volume)), json!({"index.html": "YQ=="}));
        let expected = json!({".htpasswd": "Yg==", "index.html": "YQ=="});
        assert_eq!(shipped(&next, &source(&next, 0, "/site")), expected);
    }
}

#[test]
fn files_that_cannot_reach_servers_are_refused() {
    let large = "a".repeat((1 << 20) + 1);
    let files = [("data/ledger", "1"), ("acme.json", ""), ("large", large.as_str())];
    for (volumes, cause) in [
        ("'./data:/data'", "is bound for writing"),
        ("'./acme.json:/acme.json'", "is bound for writing"),
        ("'./large:/large:ro'", "larger than 1 MiB"),
        ("'./absent:/absent:ro'", "cannot read"),
        ("'./data:/data:ro', './data/new:/new'", "writes to ./data/new"),
    ] {
        let project = Checkout::new(&with_volumes(volumes), &files).convert(Site::Servers, vec![]);
        assert!(project.missing.concat().contains(cause), "{volumes}: {:?}", project.missing);
    }
}

#[test]
fn an_empty_data_directory_becomes_a_claim_for_all_that_bind_it() {
    let checkout = Checkout::new(
        "services:
  a: {image: a, volumes: ['./certs:/out']}
  b: {image: a, volumes: ['./certs/live:/in:ro']}",
        &[("certs/.gitkeep", "")],
    );
    let project = checkout.convert(Site::Servers, Vec::new());
    assert!(project.missing.is_empty(), "{:?}", project.missing);
    assert_eq!(claim(&project, 0, "/out"), claim(&project, 1, "/in"));
    assert_eq!(spec(&project, 1)["containers"][0]["volumeMounts"][0]["subPath"], "live");
    // Simulate a run on a local cluster, which writes files into the checkout.
    checkout.write("certs/live/key", "a");
    let again = checkout.convert(Site::Servers, objects(&project));
    assert!(again.missing.is_empty(), "{:?}", again.missing);
    assert_eq!(objects(&again), objects(&project));
}

#[test]
fn a_new_mount_around_a_data_directory_is_refused() {
    let inner = "'./data/db:/db'";
    let both = "'./data/db:/db', './data:/backup'";
    let servers = Site::Servers;
    let only = Site::OnlyServer;
    for (before, now) in
        [(&servers, &servers), (&servers, &only), (&only, &servers), (&only, &only)]
    {
        let running = Checkout::new(&with_volumes(inner), &[]).convert(before.clone(), Vec::new());
        let next = Checkout::new(&with_volumes(both), &[]).convert(now.clone(), objects(&running));
        let problem = next.missing.concat();
        assert!(problem.contains("./data would lack the files of ./data/db"), "{now:?}: {problem}");
    }
    // The same edit is accepted in the checkout that holds the data, because there the outer
    // directory really contains the files.
    let checkout = Checkout::new(&with_volumes(inner), &[]);
    let running = checkout.convert(Site::OnlyServer, Vec::new());
    checkout.write("compose.yaml", &with_volumes(both));
    checkout.convert(Site::OnlyServer, objects(&running)).check_missing().unwrap();
}

#[test]
fn a_data_directory_cannot_be_replaced_by_the_one_around_it() {
    let inner = Checkout::new(&with_volumes("'./pg/data:/var/pg/data'"), &[]);
    let in_claim = inner.convert(Site::Servers, Vec::new());
    let mut on_node = inner.convert(Site::OnlyServer, Vec::new());
    on_node.storage.node_paths[0].set_node("n1");
    pins::record(&mut on_node).unwrap();
    let mut unannotated = objects(&in_claim);
    for claim in unannotated.iter_mut().filter(|it| kind_of(it) == CLAIM) {
        claim["metadata"]["annotations"].take();
    }
    for (before, stored, volumes) in [
        ("a claim after down", in_claim.shared.clone(), "'./pg:/other'"),
        ("a claim, for reading", in_claim.shared.clone(), "'./pg:/other:ro'"),
        ("a path after down", on_node.shared.clone(), "'./pg:/other'"),
        ("a claim of an earlier version", unannotated, "'./pg:/var/pg'"),
        ("a path of 0.2.0", objects(&inner.convert(Site::Local, Vec::new())), "'./pg:/var/pg'"),
    ] {
        let outer = Checkout::new(&with_volumes(volumes), &[("pg/.gitkeep", "")]);
        let problem = outer.convert(Site::Servers, stored).missing.concat();
        assert!(problem.contains("./pg would lack the files of ./pg/data"), "{before}: {problem}");
    }
    let sibling = Checkout::new(&with_volumes("'./p:/var/pg'"), &[]);
    sibling.convert(Site::Servers, objects(&in_claim)).check_missing().unwrap();
    // The same edit is accepted in the checkout that holds the data, because there the outer
    // directory really contains the files.
    inner.write("compose.yaml", &with_volumes("'./pg:/var/pg'"));
    inner.convert(Site::OnlyServer, objects(&on_node)).check_missing().unwrap();
}

#[test]
fn a_data_directory_keeps_its_files_when_the_mount_around_it_is_removed() {
    let both = Checkout::new(&with_volumes("'./data/db:/db', './data:/backup'"), &[]);
    let inner = Checkout::new(&with_volumes("'./data/db:/db'"), &[]);
    let first = both.convert(Site::Servers, Vec::new());
    for site in [Site::Servers, Site::OnlyServer] {
        // Only the claim is left, as after `down`.
        let next = inner.convert(site, first.shared.clone());
        next.check_missing().unwrap();
        assert_eq!(claim(&next, 0, "/db"), claim(&first, 0, "/db"));
        assert_eq!(spec(&next, 0)["containers"][0]["volumeMounts"][0]["subPath"], "db");
    }
    let mut on_node = both.convert(Site::OnlyServer, Vec::new());
    on_node.storage.node_paths[0].set_node("n1");
    pins::record(&mut on_node).unwrap();
    let mut next = inner.convert(Site::Servers, on_node.shared);
    pins::record(&mut next).unwrap();
    assert_eq!(source(&next, 0, "/db")["hostPath"]["path"], both.path("data/db"));
    assert_eq!(pinned_node(&next), "n1");
}

#[test]
fn writable_paths_beside_those_of_the_system_count_as_data() {
    for (path, is_data) in [
        ("/usr/local/pgsql/data", true),
        ("/usr/share/elasticsearch/data", true),
        ("/var/lib/docker/volumes/db/_data", true),
        ("/usr/local/bin/docker", false),
        ("/usr/share/zoneinfo/UTC", false),
        ("/var/lib/docker", false),
        ("/var/lib/docker/containers", false),
        ("/var/lib/docker/volumes", false),
    ] {
        let checkout = Checkout::new(&with_volumes(&format!("'{path}:/a'")), &[]);
        let project = checkout.convert(Site::Servers, Vec::new());
        assert_eq!(!project.storage.node_paths.is_empty(), is_data, "{path}");
    }
}

#[test]
fn data_on_a_node_stays_there_also_after_down_and_from_another_checkout() {
    let compose = with_volumes("'./data:/data'");
    let first = Checkout::new(&compose, &[]);
    let second = Checkout::new(&compose, &[]);
    let released = first.convert(Site::Local, Vec::new());
    let mut project = second.convert(Site::Servers, objects(&released));
    project.storage.node_paths[0].set_node("n2");
    pins::record(&mut project).unwrap();
    let after_down = project.shared.iter().filter(|it| pins::is_record(it)).cloned().collect();
    for project in [project, second.convert(Site::Servers, after_down)] {
        assert_eq!(source(&project, 0, "/data")["hostPath"]["path"], first.path("data"));
        assert_eq!(pinned_node(&project), "n2");
    }
}

#[test]
fn a_new_data_directory_of_a_node_needs_a_constraint() {
    let record = |keys: &str| {
        let compose = format!("services: {{web: {{image: a, volumes: ['/srv/db:/db'], {keys}}}}}");
        pins::record(&mut Checkout::new(&compose, &[]).convert(Site::Servers, Vec::new()))
    };
    assert!(record("").unwrap_err().to_string().contains("node.hostname == NODE"));
    record("deploy: {placement: {constraints: [node.hostname == n1]}}").unwrap();
    record("deploy: {mode: global}").unwrap();
}

fn constrained(constraint: &str, stored: Vec<Value>) -> Project {
    let keys =
        format!("volumes: ['/srv/db:/db'], deploy: {{placement: {{constraints: [{constraint}]}}}}");
    Checkout::new(&format!("services: {{web: {{image: a, {keys}}}}}"), &[])
        .convert(Site::Servers, stored)
}

#[test]
fn a_label_only_names_the_node_of_a_data_directory_if_no_other_has_it() {
    let mut project = constrained("node.labels.disk == ssd", Vec::new());
    let nodes = [("n1", "hdd"), ("n2", "ssd"), ("n3", "ssd")].map(|(name, disk)| {
        Node::decode(&json!({"metadata": {"name": name, "labels": {"disk": disk}}})).unwrap()
    });
    let path = &project.storage.node_paths[0];
    assert_eq!(pins::only_node(&nodes[..2], &project, path).unwrap(), "n2");
    assert_eq!(pins::only_node(&nodes, &project, path), None);
    pins::record(&mut project).unwrap_err();
}

#[test]
fn a_service_stays_on_its_named_node_when_the_constraint_is_removed() {
    let mut moved = constrained("node.hostname == n2", Vec::new());
    moved.storage.node_paths[0].set_node("n1");
    pins::record(&mut moved).unwrap();
    assert_eq!(pinned_node(&constrained("", moved.shared)), "n2");
}

#[test]
fn a_label_cannot_move_a_service_from_its_data_unless_it_has_done_so_already() {
    let nodes = [("n1", "hdd"), ("n2", "ssd")].map(|(name, disk)| {
        Node::decode(&json!({"metadata": {"name": name, "labels": {"disk": disk}}})).unwrap()
    });
    let up = |disk: &str, running: &str| {
        let mut project = constrained(&format!("node.labels.disk == {disk}"), Vec::new());
        let path = &mut project.storage.node_paths[0];
        path.set_node("n1");
        path.check_constraints(&project.services[0], &nodes, &[running.to_owned()].into())?;
        pins::record(&mut project).map(|()| project)
    };
    assert_eq!(pinned_node(&up("hdd", "n1").unwrap()), "n1");
    assert_eq!(pinned_node(&up("ssd", "n2").unwrap()), "n2");
    assert!(up("ssd", "n1").is_err_and(|it| it.to_string().contains("constraints exclude n1")));
}

#[test]
fn dependencies_of_a_named_service_keep_their_containers() {
    let compose = "services: {db: {image: a}, web: {image: a, depends_on: [db]}}";
    for (named, expected) in [(vec!["web".to_owned()], [false, true]), (Vec::new(), [true; 2])] {
        let mut project = Checkout::new(compose, &[]).convert(Site::Local, Vec::new());
        project.select(&named, true);
        project.recreate(&named);
        assert_eq!(Vec::from_iter(project.services.iter().map(|it| it.is_recreated)), expected);
    }
}

#[test]
fn a_renamed_source_is_not_taken_for_the_old_one() {
    let checkout = Checkout::new(&with_volumes("'./pgdata:/db'"), &[]);
    let running = objects(&checkout.convert(Site::OnlyServer, Vec::new()));
    checkout.write("compose.yaml", &with_volumes("'./data:/db'"));
    let renamed = checkout.convert(Site::OnlyServer, running);
    assert_eq!(source(&renamed, 0, "/db")["hostPath"]["path"], checkout.path("data"));
}

#[test]
fn only_an_installed_machine_is_a_server() {
    assert_eq!(Site::of_machine(1, 1, true), Site::OnlyServer);
    assert_eq!(Site::of_machine(1, 3, true), Site::Servers);
    assert_eq!(Site::of_machine(1, 2, false), Site::Local);
}

#[test]
fn paths_in_the_container_of_a_cluster_are_resolved_or_refused() {
    let mounts = vec![SystemMount { source: "/home/me/shop".into(), target: "/src".into() }];
    let existing = existing(Site::Container(mounts), Vec::new());
    let convert =
        |folder, volumes| Checkout::new(&with_volumes(volumes), &[]).convert_in(folder, &existing);
    for volumes in ["'.:/app'", "'./data:/app'", "'${PWD}:/app'", "'${PWD}/data:/app'"] {
        let problem = convert("/", volumes).missing.concat();
        assert!(problem.contains("exists only in the container"), "{volumes}");
    }
    for (folder, volumes, path) in [
        ("/src", "'./a:/app'", "/home/me/shop/a"),
        ("/", "'/srv/a:/app'", "/srv/a"),
        ("/", "'/:/app:ro'", "/"),
    ] {
        let project = convert(folder, volumes);
        assert!(project.missing.is_empty(), "{volumes}");
        assert_eq!(source(&project, 0, "/app")["hostPath"]["path"], path);
    }
}

/// Converts a file whose image `store` has the `VOLUME`s /data and /tmp.
fn with_image_volumes(compose: &str, existing: &Existing) -> Project {
    let checkout = Checkout::new(compose, &[]);
    let mut project = checkout.convert_in("/home/me/shop", existing);
    let describe = |(name, image): (&String, &String)| {
        let paths = if image == "store" { vec!["/data", "/tmp"] } else { Vec::new() };
        let paths = paths.into_iter().map(str::to_owned).collect();
        (name.clone(), ImageVolumes { image: image.clone(), paths })
    };
    let found: ByContainer = project.storage.images.iter().map(describe).collect();
    image_volumes::mount(&mut project, existing, &found).unwrap();
    project
}

#[test]
fn only_unmounted_volumes_of_single_containers_get_claims() {
    let project = with_image_volumes(
        "services:
  a: {image: store, deploy: {update_config: {order: start-first}}}
  b: {image: store, tmpfs: [/data, /tmp]}
  c: {image: store, scale: 2}
  d: {image: plain}
  e: {image: plain, volumes_from: ['a:ro']}",
        &existing(Site::Local, Vec::new()),
    );
    let claims = project.shared.iter().filter(|it| kind_of(it) == CLAIM).map(name_of);
    assert_eq!(Vec::from_iter(claims), [claim(&project, 0, "/data")]);
    let mounted = project.services.iter().map(|it| it.workload.mounted(CLAIM).len());
    assert_eq!(Vec::from_iter(mounted), [1, 0, 0, 0, 1]);
    let first = &project.services[0].workload;
    assert_eq!(first.strategy(), Some("Recreate"));
    assert_eq!(first.pod_options().unwrap().containers["a"].fill, ["/data"]);
}

#[test]
fn renewed_volumes_are_those_of_the_named_services_and_stay_in_use() {
    let compose = "services: {db: {image: store}, web: {image: store, volumes: [/cache]}}";
    let first = with_image_volumes(compose, &existing(Site::Local, Vec::new()));
    let before = existing(Site::Local, objects(&first));
    let mut renewed = with_image_volumes(compose, &before);
    assert_eq!(objects(&renewed), objects(&first));
    let args = StorageArgs { renew_anon_volumes: true, ..StorageArgs::default() };
    let request = Request { args, services: &["web".to_owned()], ..Request::default() };
    anonymous::renew(&mut renewed, &before, &request);
    assert_eq!(spec(&renewed, 0), spec(&first, 0));
    for path in ["/data", "/cache"] {
        assert_eq!(claim(&renewed, 1, path), claim(&first, 1, path) + "-1");
    }
    let next = |workloads: &Project| {
        let claims = first.shared.iter().chain(&renewed.shared).cloned();
        let namespace = claims.chain(workloads.objects()).collect();
        spec(&with_image_volumes(compose, &existing(Site::Local, namespace)), 1)
    };
    assert_eq!(next(&renewed), spec(&renewed, 1));
    // After a rollback, the next `up` keeps the claims that the restored workload mounts.
    assert_eq!(next(&first), spec(&first, 1));
}

#[test]
fn a_probe_is_answered_by_the_state_of_its_container() {
    let answer = |phase: &str, reason: &str, message: &str| {
        let status = json!({"state": {"waiting": {"reason": reason, "message": message}}});
        let pod = json!({"status": {"phase": phase, "containerStatuses": [status]}});
        probe::answer_in(&Pod::decode(&pod).unwrap())
    };
    assert_eq!(answer("Pending", "ContainerCreating", "").unwrap(), None);
    let described = answer("Pending", "ImageDescribed", r#"["/data"]"#).unwrap();
    assert_eq!(described, Some(Answer::Volumes(vec!["/data".to_owned()])));
    assert!(matches!(answer("Failed", "", "").unwrap(), Some(Answer::Unknown(_))));
    assert_eq!(answer("Pending", "ErrImagePull", "denied").unwrap_err().to_string(), "denied");
}

#[test]
fn docker_volumes_are_found_by_name_label_or_container() {
    let project = with_image_volumes(
        "services: {db: {image: store, volumes: ['one:/1', 'two:/2', 'new:/3']}}
volumes: {one: {}, two: {}, new: {}}",
        &existing(Site::Local, Vec::new()),
    );
    let labels = |project: &str, key: &str, value: &str| {
        let key = format!("com.docker.compose.{key}");
        crate::fields::labels(&[("com.docker.compose.project", project), (&key, value)])
    };
    let volumes = [
        VolumeSummary { name: "shop_one".into(), ..Default::default() },
        VolumeSummary { name: "renamed".into(), labels: labels("shop", "volume", "two") },
        VolumeSummary { name: "blog_new".into(), labels: labels("blog", "volume", "new") },
    ];
    let mounts = ["blog", "shop"].map(|project| VolumeMount {
        volume: format!("of-{project}"),
        target: "/data".into(),
        container_labels: labels(project, "service", "db"),
        ..Default::default()
    });
    let found = docker_volumes::successors("shop", &project, &volumes, &mounts);
    let pairs = Vec::from_iter(found.iter().map(|it| (it.volume.as_str(), it.claim.as_str())));
    let anonymous = claim(&project, 0, "/data");
    assert_eq!(pairs, [("shop_one", "shop-one"), ("renamed", "shop-two"), ("of-shop", &anonymous)]);
}

#[test]
fn volume_asks_for_a_class_and_keeps_the_one_that_it_has() {
    let claim = |settings: &str, stored: Vec<Value>| {
        let file = format!("{}\nvolumes: {{db: {{{settings}}}}}", with_volumes("db:/data"));
        let project = Checkout::new(&file, &[]).convert(Site::default(), stored);
        objects(&project).into_iter().find(|it| kind_of(it) == CLAIM).unwrap()
    };
    assert_eq!(claim("", vec![])["spec"]["storageClassName"], Value::Null);
    let mut stored = claim("x-storage-class: standby, x-promotion: automatic", vec![]);
    assert_eq!(stored["spec"]["storageClassName"], "standby");
    assert_eq!(stored["metadata"]["annotations"]["storage.kontiki.io/promotion"], "automatic");
    stored["metadata"]["managedFields"] =
        json!([{"fieldsV1": {"f:spec": {"f:storageClassName": {}}}}]);
    assert_eq!(claim("", vec![stored])["spec"]["storageClassName"], "standby");
}
