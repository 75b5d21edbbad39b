//! Workloads and Services that are large enough for the controllers to keep summaries of their
//! pods.

use std::collections::BTreeMap;
use std::process::Command;
use std::{env, thread};

use kontiki_apimachinery::time::rfc3339;
use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_base::resources::{PODS, REPLICA_SETS};
use kontiki_controllers::{
    ApiResponses, CONTROLLERS, Controller, Indexes, Propagation, Role, View, WorkKey, map_update,
};
use serde_json::{Value, json};

use crate::workloads::{daemon_set, set_image, stateful_set};
use crate::world::{World, deployment, template};

const SLICES: &str = "endpointslices.discovery.k8s.io";
const ZONE: &str = "topology.kubernetes.io/zone";
/// The number of random changes in a history.
const N_CHANGES: usize = 60;

/// A workload, and the controller whose key has its name.
#[derive(Clone, Copy)]
struct Scenario {
    controller: &'static str,
    name: &'static str,
    /// The resource of the workload.
    resource: &'static str,
    /// The controllers that run.
    controllers: &'static [&'static str],
    /// Creates the objects that result in this many pods.
    create: fn(&mut World, usize),
}

const JOB: Scenario = Scenario {
    controller: "job-controller",
    name: "sum",
    resource: "jobs.batch",
    controllers: &["job-controller"],
    create: |world, n_pods| {
        let mut template = template("sum", "v1");
        template["spec"]["restartPolicy"] = json!("Never");
        let spec = json!({"completions": 2 * n_pods, "parallelism": n_pods, "template": template,
            "completionMode": "Indexed", "backoffLimitPerIndex": 1, "backoffLimit": 1000,
            "selector": {"matchLabels": {"app": "sum"}}});
        world.create(JOB.resource, json!({"metadata": metadata("sum"), "spec": spec}));
    },
};

const DAEMON_SET: Scenario = Scenario {
    controller: "daemonset-controller",
    name: "agent",
    resource: "daemonsets.apps",
    controllers: &["daemonset-controller"],
    create: |world, n_pods| {
        (2..=n_pods).for_each(|idx| add_node(world, idx));
        let mut set = daemon_set();
        set["spec"]["minReadySeconds"] = json!(5);
        set["spec"]["updateStrategy"] =
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "30%"}});
        world.create(DAEMON_SET.resource, set);
    },
};

const STATEFUL_SET: Scenario = Scenario {
    controller: "statefulset-controller",
    name: "db",
    resource: "statefulsets.apps",
    controllers: &["statefulset-controller"],
    create: |world, n_pods| {
        let mut set = stateful_set(n_pods as i32, "Parallel");
        set["spec"]["minReadySeconds"] = json!(5);
        set["spec"]["updateStrategy"] =
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "30%"}});
        set["spec"]["persistentVolumeClaimRetentionPolicy"] =
            json!({"whenScaled": "Delete", "whenDeleted": "Delete"});
        world.create(STATEFUL_SET.resource, set);
    },
};

const REPLICA_SET: Scenario = Scenario {
    controller: "replicaset-controller",
    name: "web",
    resource: "replicasets.apps",
    controllers: &["replicaset-controller"],
    create: |world, n_pods| {
        let spec = json!({"replicas": n_pods, "minReadySeconds": 5, "template": template("web", "v1"),
            "selector": {"matchLabels": {"app": "web"}}});
        world.create(REPLICA_SET.resource, json!({"metadata": metadata("web"), "spec": spec}));
    },
};

const SERVICE: Scenario = Scenario {
    controller: "endpoint-slice-controller",
    controllers: &["replicaset-controller", "endpoint-slice-controller", "endpoint-controller"],
    create: |world, n_pods| {
        (REPLICA_SET.create)(world, n_pods);
        let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}],
            "trafficDistribution": "PreferSameZone"});
        world.create("services", json!({"metadata": metadata("web"), "spec": spec}));
    },
    ..REPLICA_SET
};

const BUDGET: Scenario = Scenario {
    controller: "disruption-controller",
    controllers: &["replicaset-controller", "disruption-controller"],
    create: |world, n_pods| {
        (REPLICA_SET.create)(world, n_pods);
        let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "maxUnavailable": "10%"});
        let budget = json!({"metadata": metadata("web"), "spec": spec});
        world.create("poddisruptionbudgets.policy", budget);
    },
    ..REPLICA_SET
};

const QUOTA: Scenario = Scenario {
    controller: "resourcequota-controller",
    controllers: &["replicaset-controller", "resourcequota-controller"],
    create: |world, n_pods| {
        (REPLICA_SET.create)(world, n_pods);
        let spec = json!({"hard": {"pods": "10k", "count/pods": "10k"}});
        world.create("resourcequotas", json!({"metadata": metadata("web"), "spec": spec}));
    },
    ..REPLICA_SET
};

fn metadata(name: &str) -> Value {
    json!({"name": name, "namespace": "default"})
}

fn add_node(world: &mut World, idx: usize) {
    let name = format!("n{idx}");
    world.create("nodes", json!({"metadata": {"name": name}}));
    // The node controller would remove the taint of a new node.
    world.edit("nodes", "", &name, |node| node["spec"]["taints"] = json!([]));
}

fn start(scenario: Scenario, n_pods: usize) -> World {
    let mut world = World::with_controllers(scenario.controllers);
    world.create("namespaces", json!({"metadata": {"name": "default"}}));
    add_node(&mut world, 1);
    (scenario.create)(&mut world, n_pods);
    world.settle();
    world.advance(10_000);
    assert_eq!(world.snapshot().count(PODS), n_pods);
    world
}

fn set_ready(world: &mut World, pod: &str, status: &str) {
    let since = rfc3339(world.now_ms);
    world.edit("pods", "default", pod, |pod| {
        pod["status"]["conditions"] =
            json!([{"type": "Ready", "status": status, "lastTransitionTime": since}]);
    });
}

/// The bytes that a reconcile allocates after one pod has changed.
fn cost_of_one_change(scenario: Scenario, n_pods: usize) -> u64 {
    let mut world = start(scenario, n_pods);
    let indexes = Indexes::default();
    let key = WorkKey::new("default", scenario.name);
    let reconcile = |world: &World| {
        with_view(world, &indexes, |view| controller(scenario.controller).reconcile(view, &key))
    };
    reconcile(&world).unwrap();
    let pod = world.snapshot().list(PODS, None, None).next().unwrap();
    world.edit("pods", "default", &pod.key.name, |pod| {
        pod["status"]["phase"] = json!("Succeeded");
        pod["status"]["conditions"] = json!([]);
    });
    let measured =
        allocation_counter::measure(|| assert!(!reconcile(&world).unwrap().writes.is_empty()));
    measured.bytes_total
}

fn controller(name: &str) -> &'static dyn Controller {
    *CONTROLLERS.iter().find(|it| it.name() == name).unwrap()
}

fn with_view<T>(world: &World, indexes: &Indexes, read: impl FnOnce(&View<'_>) -> T) -> T {
    read(&View {
        snapshot: &world.snapshot(),
        now_ms: world.now_ms,
        heartbeats: &|_| None,
        verdicts: &world.verdicts,
        leader_since_ms: 0,
        settings: &world.settings,
        kinds: world.served.kinds(),
        responses: &ApiResponses::new(),
        indexes,
        on_decode_error: &|error| panic!("{error}"),
    })
}

/// Set in the environment of a test that `run_in_own_process` has started.
const OWN_PROCESS: &str = "KONTIKI_TEST_OWN_PROCESS";

/// Runs the current test again, alone in a new process.
fn run_in_own_process() {
    let name = thread::current().name().unwrap().to_owned();
    let mut command = Command::new(env::current_exe().unwrap());
    let output = command.args(["--exact", &name]).env(OWN_PROCESS, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
}

fn assert_same_cost(cost: impl Fn(usize) -> u64) {
    // Unlike nextest, `cargo test` runs all tests in one process. They share its cache of decoded
    // objects, so another test could evict an object during a measurement.
    if env::var_os("NEXTEST").is_none() && env::var_os(OWN_PROCESS).is_none() {
        return run_in_own_process();
    }
    let few = cost(200);
    let many = cost(800);
    assert!(many < few + few / 4, "{few} bytes among few objects, {many} among many");
}

fn change_at_random(world: &mut World, scenario: Scenario, n_pods: usize, random: &SeededRandom) {
    let pick = |resource: &str, namespace: &str| {
        let snapshot = world.snapshot();
        let resource = kontiki_base::resources::ResourceId::new(resource);
        let objects = Vec::from_iter(snapshot.list(&resource, Some(namespace), None));
        let chosen = objects.get(random.below(objects.len().max(1) as u64) as usize);
        chosen.map(|object| object.key.name.to_string())
    };
    let pod = pick("pods", "default").unwrap();
    let node = pick("nodes", "").unwrap();
    let claim = pick("persistentvolumeclaims", "default");
    let slice = pick(SLICES, "default");
    let size = n_pods / 2 + random.below(n_pods as u64) as usize;
    match random.below(13) {
        0 => set_ready(world, &pod, "False"),
        1 => set_ready(world, &pod, "True"),
        choice @ (2 | 3) => world.edit("pods", "default", &pod, |pod| {
            if pod["status"]["phase"] == "Running" {
                pod["status"]["phase"] = json!(if choice == 2 { "Failed" } else { "Succeeded" });
                pod["status"]["conditions"] = json!([]);
            }
        }),
        4 => world.delete("pods", "default", &pod),
        // A released pod would keep its name, which a StatefulSet needs.
        5 if scenario.resource != STATEFUL_SET.resource => {
            world.edit("pods", "default", &pod, |pod| {
                let is_selected = pod["metadata"]["labels"]["app"] == scenario.name;
                pod["metadata"]["labels"]["app"] =
                    json!(if is_selected { "other" } else { scenario.name });
            });
        }
        6 => world.edit("nodes", "", &node, |node| {
            let effect = ["NoSchedule", "NoExecute", "PreferNoSchedule"][random.below(3) as usize];
            node["spec"]["taints"] = json!([{"key": "a", "effect": effect}]);
        }),
        7 => world.edit("nodes", "", &node, |node| {
            node["metadata"]["labels"][ZONE] = json!(format!("zone-{}", random.below(3)));
        }),
        8 if scenario.resource == JOB.resource => {
            world.edit(JOB.resource, "default", JOB.name, |job| {
                job["spec"]["parallelism"] = json!(size);
            });
        }
        8 if scenario.resource == DAEMON_SET.resource => world.delete("nodes", "", &node),
        8 => world.scale(scenario.resource, scenario.name, size as i32),
        9 if scenario.resource != JOB.resource => {
            set_image(world, scenario.resource, scenario.name, &format!("v{}", random.below(3)));
        }
        10 => {
            if let Some(claim) = claim {
                world.edit("persistentvolumeclaims", "default", &claim, |claim| {
                    claim["metadata"]["ownerReferences"] = json!([]);
                });
            }
            if let Some(slice) = slice {
                world.edit(SLICES, "default", &slice, |slice| {
                    slice["endpoints"].as_array_mut().and_then(Vec::pop);
                });
            }
        }
        _ => world.now_ms += 1000 * random.below(8),
    }
}

/// Makes random changes, and checks that the kept summaries always give the same plans as new ones.
fn run_history(scenario: Scenario, n_pods: usize) -> World {
    let random = SeededRandom::new(7);
    let mut world = start(scenario, n_pods);
    world.checks_summaries = true;
    for _ in 0..N_CHANGES {
        for _ in 0..=random.below(3) {
            change_at_random(&mut world, scenario, n_pods, &random);
        }
        world.kubelet = random.below(3) > 0;
        world.step();
    }
    world.kubelet = true;
    world.settle();
    world
}

macro_rules! scenario_tests {
    ($($module:ident: $scenario:ident,)*) => {$(
        mod $module {
            use super::*;

            #[test]
            fn one_changed_pod_costs_the_same_among_many() {
                assert_same_cost(|n_pods| cost_of_one_change($scenario, n_pods));
            }

            #[test]
            fn kept_summaries_give_the_same_plans_as_new_ones() {
                run_history($scenario, 130);
            }
        }
    )*};
}

scenario_tests! {
    budget: BUDGET,
    daemon_set: DAEMON_SET,
    job: JOB,
    quota: QUOTA,
    replica_set: REPLICA_SET,
    service: SERVICE,
    stateful_set: STATEFUL_SET,
}

#[test]
fn step_of_a_foreground_deletion_costs_the_same_among_many() {
    assert_same_cost(|n_pods| {
        let mut world = start(REPLICA_SET, n_pods);
        world.delete_with(REPLICA_SET.resource, "default", "web", Propagation::Foreground);
        let stored = |world: &World| world.snapshot().find(REPLICA_SETS, "default", "web").unwrap();
        let previous = stored(&world);
        world.edit(REPLICA_SET.resource, "default", "web", |set| {
            set["metadata"]["annotations"] = json!({"step": "1"});
        });
        let set = stored(&world);
        let collector = controller("garbage-collector-controller");
        with_view(&world, &Indexes::default(), |view| {
            let step = || {
                let mut keys = map_update(Role::General, view, &previous, &set);
                keys.retain(|(idx, _)| CONTROLLERS[*idx].name() == collector.name());
                assert!(!keys.is_empty());
                for (_, key) in keys {
                    collector.reconcile(view, &key).unwrap();
                }
            };
            step();
            allocation_counter::measure(step).bytes_total
        })
    });
}

#[test]
fn wait_of_a_recreate_rollout_costs_the_same_among_many() {
    const RECREATE: Scenario = Scenario {
        controller: "deployment-controller",
        resource: "deployments.apps",
        controllers: &["deployment-controller", "replicaset-controller"],
        create: |world, n_pods| {
            let mut deployment = deployment("web", n_pods as i32, "v1");
            deployment["spec"]["strategy"] = json!({"type": "Recreate"});
            world.create("deployments.apps", deployment);
        },
        ..REPLICA_SET
    };
    assert_same_cost(|n_pods| {
        let mut world = start(RECREATE, n_pods);
        world.kubelet = false;
        set_image(&mut world, RECREATE.resource, "web", "v2");
        world.settle();
        assert_eq!(world.snapshot().count(PODS), n_pods, "the old pods are still terminating");
        let key = WorkKey::new("default", "web");
        with_view(&world, &Indexes::default(), |view| {
            let reconcile = || _ = controller(RECREATE.controller).reconcile(view, &key).unwrap();
            reconcile();
            allocation_counter::measure(reconcile).bytes_total
        })
    });
}

/// The number of endpoints in each slice, in descending order.
fn slice_sizes(world: &World) -> Vec<usize> {
    let slices = world.list(SLICES, "default");
    let mut sizes =
        Vec::from_iter(slices.iter().map(|it| it["endpoints"].as_array().unwrap().len()));
    sizes.sort_by(|a, b| b.cmp(a));
    sizes
}

#[test]
fn new_endpoints_fill_settled_slices_before_new_ones() {
    let mut world = start(SERVICE, 250);
    assert_eq!(slice_sizes(&world), [100, 100, 50]);
    world.scale_and_settle(SERVICE.resource, "web", 160);
    assert_eq!(slice_sizes(&world).len(), 3);
    world.scale_and_settle(SERVICE.resource, "web", 301);
    assert_eq!(slice_sizes(&world), [100, 100, 100, 1]);
}

#[test]
fn slices_list_each_running_pod_once_after_random_changes() {
    let world = run_history(SERVICE, 260);
    let zone = &world.get("nodes", "", "n1").unwrap()["metadata"]["labels"][ZONE];
    let mut expected = BTreeMap::new();
    for pod in world.list("pods", "default") {
        if pod["status"]["phase"] == "Running" && pod["metadata"]["labels"]["app"] == "web" {
            let is_ready = pod["status"]["conditions"][0]["status"] == "True";
            expected.insert(pod["metadata"]["name"].to_string(), (json!(is_ready), zone.clone()));
        }
    }
    let mut listed = BTreeMap::new();
    for slice in world.list(SLICES, "default") {
        for endpoint in slice["endpoints"].as_array().unwrap() {
            let state = (endpoint["conditions"]["ready"].clone(), endpoint["zone"].clone());
            assert_eq!(listed.insert(endpoint["targetRef"]["name"].to_string(), state), None);
        }
    }
    assert_eq!(listed, expected);
}

#[test]
fn quota_counts_the_pods_after_random_changes() {
    let mut world = run_history(QUOTA, 130);
    // Only a deletion causes a recount at once.
    world.advance(300_000);
    let pods = world.list("pods", "default");
    let n_running = pods.iter().filter(|pod| pod["status"]["phase"] == "Running").count();
    assert!(n_running < pods.len());
    let used = &world.get("resourcequotas", "default", "web").unwrap()["status"]["used"];
    assert_eq!(*used, json!({"pods": n_running.to_string(), "count/pods": pods.len().to_string()}));
}
