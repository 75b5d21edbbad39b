//! Tests of the conversion. The golden tests convert `compose.yaml` and `variants.yaml` in
//! `tests/`, and compare the results with the other files there.

use std::path::{Path, PathBuf};

use kontiki_client::json::text;
use kontiki_pod_options::{LIFECYCLE_ANNOTATION, NETWORKS_ANNOTATION, POD_ANNOTATION};
use serde_json::{Value, json};

use crate::cluster::Existing;
use crate::names::{PROJECT, name_of};
use crate::*;

fn convert_file(file: &Path, namespace: Vec<Value>) -> (Project, Vec<String>) {
    let options = Options {
        files: vec![file.to_owned()],
        environment: Some([("HOME".into(), "/home/me".into())].into()),
        ..Options::default()
    };
    let warnings = Warnings::default();
    let loaded = load(&options, &warnings).unwrap();
    let existing = Existing::new(&loaded.name, &loaded.former_name, namespace).unwrap();
    (convert(loaded, &existing, &warnings).unwrap(), warnings.into_vec())
}

/// Converts a file in a directory of this name, for a namespace with these objects.
pub fn converted_in(folder: &str, file: &str, namespace: Vec<Value>) -> (Project, Vec<String>) {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join(folder);
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("compose.yaml"), file).unwrap();
    convert_file(&folder.join("compose.yaml"), namespace)
}

/// The project `shop` with this file, and its notes.
pub fn converted(file: &str) -> (Project, Vec<String>) {
    converted_in("shop", file, Vec::new())
}

/// The error with which the conversion refuses this file.
pub fn refusal(file: &str) -> String {
    let loaded = command::tests::loaded(&format!("name: shop\n{file}"));
    let existing = Existing::new("shop", "shop", Vec::new()).unwrap();
    format!("{:#}", convert(loaded, &existing, &Warnings::default()).unwrap_err())
}

fn object_names(project: &Project) -> Vec<String> {
    project.objects().map(|it| name_of(&it).to_owned()).collect()
}

fn annotation(object: &Value, key: &str) -> Value {
    serde_json::from_str(text(&object["metadata"]["annotations"][key])).unwrap()
}

fn template(project: &Project) -> Value {
    json!(project.services[0].workload.template())
}

fn golden_path(name: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests")).join(name)
}

fn assert_golden(name: &str, found: &str) {
    let golden = golden_path(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&golden, found).unwrap();
    }
    assert_eq!(found, std::fs::read_to_string(golden).unwrap());
}

#[test]
fn conversion_matches_golden_file() {
    for (file, golden) in
        [("compose.yaml", "objects.yaml"), ("variants.yaml", "variants-objects.yaml")]
    {
        let (project, notes) = convert_file(&golden_path(file), Vec::new());
        let notes: String = notes.iter().map(|note| format!("# {note}\n")).collect();
        assert_golden(golden, &(notes + &project.to_yaml().unwrap()));
    }
}

/// `up` replaces the pods of a workload whose hash differs from the stored one.
#[test]
fn hashes_of_workloads_match_golden_file() {
    let mut found = String::new();
    for file in ["compose.yaml", "variants.yaml"] {
        for mut service in convert_file(&golden_path(file), Vec::new()).0.services {
            let plain = apply::spec_hash(&service.workload);
            workload::retry_in_place(&mut service.workload);
            security::allow_other_users(&mut service.workload).unwrap();
            let adapted = apply::spec_hash(&service.workload);
            found += &format!("{file} {} {plain} {adapted}\n", service.name);
        }
    }
    assert_golden("hashes.txt", &found);
}

#[test]
fn a_service_has_all_its_names() {
    let (project, _) = converted(
        "services:
  my_db: {image: a, container_name: Shop.DB, hostname: DB_1, networks: {default: {aliases: [database]}}}
  web: {image: a, links: ['my_db:linked'], scale: 2}",
    );
    let networks =
        |idx: usize| annotation(&json!(project.services[idx].services[0]), NETWORKS_ANNOTATION);
    let names = json!(["database", "db_1", "my_db", "shop.db"]);
    assert_eq!(networks(0), json!({"names": {"shop_default": names}}));
    assert_eq!(
        networks(1),
        json!({"names": {"shop_default": ["web"]}, "links": {"linked": "my_db"}})
    );
    assert_eq!(
        annotation(&template(&project), POD_ANNOTATION),
        json!({"service": "my-db", "hostname": "DB_1", "ownNames": names})
    );
}

#[test]
fn two_projects_each_have_a_db_and_keep_its_name() {
    let file = "services: {db: {image: a}}";
    let objects = |project: &Project| project.objects().collect::<Vec<_>>();
    let (blog, _) = converted_in("my_blog", file, Vec::new());
    let (wiki, _) = converted_in("wiki", file, objects(&blog));
    assert_eq!(object_names(&blog), ["db", "db"]);
    assert_eq!(object_names(&wiki), ["wiki-db", "wiki-db"]);
    let (again, _) = converted_in("wiki", file, objects(&wiki));
    assert_eq!(objects(&again), objects(&wiki));
    let (similar, _) = converted_in("my-blog", file, objects(&blog));
    assert_ne!(template(&similar)["metadata"]["labels"], template(&blog)["metadata"]["labels"]);
}

#[test]
fn a_project_of_an_earlier_version_keeps_its_volumes() {
    let file = "services: {db: {image: a, volumes: ['db_data:/data']}}
volumes: {db_data: {driver_opts: {type: none, o: bind, device: /srv}}}";
    let mut claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "my-app-db-data", "labels": {
        "app.kubernetes.io/part-of": "my-app", "app.kubernetes.io/managed-by": "kontiki-compose"}}});
    let source = |claim: &Value| {
        let (project, _) = converted_in("My.App", file, vec![claim.clone()]);
        template(&project)["spec"]["volumes"][0].clone()
    };
    assert_eq!(source(&claim)["persistentVolumeClaim"]["claimName"], "my-app-db-data");
    claim["metadata"]["annotations"][PROJECT] = "myapp".into();
    assert_eq!(source(&claim)["persistentVolumeClaim"]["claimName"], "my-app-db-data");
    claim["metadata"]["annotations"][PROJECT] = "my-app".into();
    assert_eq!(source(&claim)["hostPath"]["path"], "/srv");
}

#[test]
fn ports_are_open_only_where_the_file_says() {
    let (project, notes) = converted(
        "services:
  web:
    image: a
    restart: always
    ports: ['80:80', '8080:80', '127.0.0.1:5432:5432', '[::1]:5432:5432', '9000']
    expose: ['80', '5432']",
    );
    assert_eq!(
        template(&project)["spec"]["containers"][0]["ports"],
        json!([
            {"containerPort": 5432, "protocol": "TCP", "hostIP": "127.0.0.1", "hostPort": 5432},
            {"containerPort": 80, "protocol": "TCP"},
            {"containerPort": 9000, "protocol": "TCP"},
        ])
    );
    let ports = |idx: usize| {
        let service = json!(project.services[0].services[idx]);
        let ports = service["spec"]["ports"].as_array();
        ports.unwrap().iter().map(|it| it["port"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(ports(1), [80, 8080]);
    assert_eq!(ports(2), [9000]);
    assert_eq!(json!(project.services[0].services[2])["spec"]["type"], "NodePort");
    assert_eq!(notes, ["services.web.ports: [::1]:5432 is not published. Use 127.0.0.1."]);
}

#[test]
fn values_arrive_as_under_compose() {
    let (project, _) = converted(
        "services:
  app:
    image: a
    entrypoint: []
    command: [echo, '$$(date)']
    user: www-data
    mem_limit: 1m
    labels: {'a[0].b': c, plain: d}
    extra_hosts: ['a:192.0.2.1', 'b:192.0.2.1', 'host.docker.internal:host-gateway']
    secrets: [{source: s, mode: 0440}]
secrets: {s: {environment: HOME}}",
    );
    let options = annotation(&template(&project), POD_ANNOTATION);
    let template = template(&project);
    let container = &template["spec"]["containers"][0];
    assert_eq!(container["command"], json!(["echo", "$$(date)"]));
    assert_eq!(
        container["resources"],
        json!({"limits": {"memory": "1048576"}, "requests": {"memory": "0"}})
    );
    assert_eq!(options["containers"]["app"], json!({"user": "www-data"}));
    assert_eq!(options["hosts"], json!([["host.docker.internal", "host-gateway"]]));
    assert_eq!(
        template["spec"]["hostAliases"],
        json!([{"ip": "192.0.2.1", "hostnames": ["a", "b"]}])
    );
    assert_eq!(template["spec"]["volumes"][0]["secret"]["items"][0]["mode"], 288);
    assert_eq!(template["metadata"]["annotations"]["plain"], "d");
    assert_eq!(annotation(&template, "kontiki.io/compose-labels"), json!({"a[0].b": "c"}));
}

#[test]
fn services_share_networks_and_volumes() {
    let (mut project, _) = converted(
        "services:
  vpn: {image: a, volumes: [/data]}
  client: {image: a, network_mode: 'service:vpn', depends_on: [db]}
  backup: {image: a, volumes_from: ['vpn:ro']}
  db: {image: a}
  other: {image: a}",
    );
    project.select(&["backup".into()], true);
    let names: Vec<&str> = project.services.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["db", "vpn", "backup"]);
    let pod = |idx: usize| json!(project.services[idx].workload.pod_spec());
    assert_eq!(pod(1)["containers"][1]["name"], "client");
    assert_eq!(pod(1)["volumes"], pod(2)["volumes"]);
    assert_eq!(pod(2)["containers"][0]["volumeMounts"][0]["readOnly"], true);
}

#[test]
fn a_health_check_without_a_test_changes_the_images() {
    for (check, expected) in [
        ("{interval: 5s, retries: 0}", json!({"intervalSeconds": 5})),
        ("{disable: true}", json!({"command": []})),
        ("{test: [NONE]}", json!({"command": []})),
        ("{test: 'true'}", Value::Null),
    ] {
        let file = ["services: {a: {image: a, healthcheck: ", check, "}}"].concat();
        let (project, _) = converted(&file);
        let options = annotation(&template(&project), POD_ANNOTATION);
        assert_eq!(options["containers"]["a"]["healthCheck"], expected);
        let probe = &template(&project)["spec"]["containers"][0]["readinessProbe"];
        assert_eq!(probe.is_object(), expected.is_null(), "{check}");
    }
}

#[test]
fn a_volume_that_is_read_as_a_drive_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("compose.yaml");
    let text = "{name: shop, services: {a: {image: a, volumes: ['d:/data']}}, volumes: {d: {}}}";
    std::fs::write(&file, text).unwrap();
    let options = Options {
        files: vec![file],
        environment: Some([("HOME".into(), "/home/me".into())].into()),
        ..Options::default()
    };
    let warnings = Warnings::default();
    let loaded = load(&options, &warnings).unwrap();
    let error = convert(loaded, &Existing::default(), &warnings).unwrap_err();
    assert!(format!("{error:#}").contains("more than one letter"));
}

#[test]
fn restart_policies_reach_the_node() {
    for (keys, kind, expected) in [
        ("", "Deployment", json!({"restart": "no"})),
        ("restart: unless-stopped", "Deployment", json!({"restart": "always"})),
        ("restart: 'no'", "Job", json!({"restart": "no"})),
        ("restart: on-failure", "Job", json!({"restart": "on-failure"})),
        ("restart: 'on-failure:2'", "Job", json!({"restart": "on-failure", "maxRetries": 2})),
    ] {
        let (mut project, notes) = converted(&format!("services:\n  a:\n    image: a\n    {keys}"));
        assert_eq!(notes, Vec::<String>::new());
        assert_eq!(annotation(&template(&project), LIFECYCLE_ANNOTATION)["a"], expected);
        let object = &mut project.services[0].workload;
        assert_eq!(object.to_json()["kind"], kind);
        let before = object.clone();
        crate::workload::retry_in_place(object);
        assert_eq!(*object != before, expected["maxRetries"] == 2, "{keys}");
        // A Job without retries must not count an eviction as its failure.
        let spec = &object.to_json()["spec"];
        let ignores_evictions = spec["podFailurePolicy"]["rules"][0]["action"] == "Ignore";
        assert_eq!(ignores_evictions, spec["backoffLimit"] == 0, "{keys}");
    }
}

#[test]
fn a_service_in_anothers_pod_has_its_own_restart_policy() {
    let (project, _) = converted(
        "services: {a: {image: a}, b: {image: a, restart: always, network_mode: 'service:a'}}",
    );
    assert_eq!(
        annotation(&template(&project), LIFECYCLE_ANNOTATION),
        json!({"a": {"restart": "no"}, "b": {"restart": "always"}})
    );
}

#[test]
fn a_device_is_mounted() {
    let (project, _) = converted("services: {a: {image: a, devices: ['/dev/fuse:/dev/a:r']}}");
    assert_eq!(
        template(&project)["spec"]["containers"][0]["volumeMounts"],
        json!([{"name": "volume-0", "mountPath": "/dev/a", "readOnly": true}])
    );
}

#[test]
fn unlimited_locked_memory_shows_as_a_capability() {
    let added = |limits: &str| {
        let file = ["services: {a: {image: a, ulimits: {", limits, "}}}"].concat();
        let (project, _) = converted(&file);
        template(&project)["spec"]["containers"][0]["securityContext"]["capabilities"]["add"]
            .clone()
    };
    assert_eq!(added("memlock: -1"), json!(["IPC_LOCK"]));
    assert_eq!(added("memlock: 65536, nofile: 65536"), Value::Null);
}

#[test]
fn numeric_users_can_move_into_the_options() {
    let (mut project, _) = converted(
        "services: {a: {image: a, user: '7:8'}, b: {image: a, user: '9', network_mode: 'service:a'}}",
    );
    security::allow_other_users(&mut project.services[0].workload).unwrap();
    assert!(!template(&project)["spec"].to_string().contains("runAs"));
    let options = annotation(&template(&project), POD_ANNOTATION);
    assert_eq!(["a", "b"].map(|name| text(&options["containers"][name]["user"])), ["7:8", "9"]);
}

#[test]
fn a_config_that_is_not_text_is_binary_data() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, [0xff, 0xfe]).unwrap();
    let (project, _) = converted(&format!(
        "services: {{a: {{image: a, configs: [c]}}}}\nconfigs: {{c: {{file: {}}}}}",
        file.path().display()
    ));
    assert_eq!(project.shared[0]["binaryData"], json!({"content": "//4="}));
    assert_eq!(project.shared[0]["data"], Value::Null);
}
