//! A property test: whatever a valid pod contains, up to the size limit of objects, the agent's
//! work and memory are linear in its size, and another team's pod starts. Allocated bytes stand in
//! for time, which a test cannot measure reliably.

use allocation_counter::measure;
use kontiki_agent_volumes::dirs;
use kontiki_base::limits::{OBJECT_BYTES, RPC_MESSAGE_BYTES};
use kontiki_base::random::{Random, SeededRandom};
use kontiki_base::resources::{CONFIG_MAPS, PODS};
use kontiki_kinds::core::pod::KIND;
use prost::Message as _;

use super::*;
use crate::pods::PodManager;

const MIB: usize = 1 << 20;
/// The most that a pod can add to the size of its objects: the limits of variables and of volumes.
const EXPANSION_BYTES: usize = 48 * MIB;

/// Adds about so many bytes to a pod's spec, in a way that could multiply on a node.
type Shape = fn(&mut Value, usize);

const SHAPES: [(&str, Shape); 14] = [
    ("variables that double", |spec, size| {
        let double =
            |idx| json!({"name": format!("V{}", idx + 1), "value": format!("x$(V{idx})$(V{idx})")});
        append(&mut spec["containers"][0]["env"], size, double);
    }),
    ("copies of a variable", |spec, size| {
        let copy = |idx| json!({"name": format!("C{idx}"), "value": "$(LONG)"});
        append(&mut spec["containers"][0]["env"], size, copy);
    }),
    ("arguments", |spec, size| {
        append(&mut spec["containers"][0]["args"], size, |_| {
            json!("$(LONG) of each of the arguments")
        });
    }),
    ("a probe", |spec, size| {
        let command = &mut spec["containers"][0]["livenessProbe"]["exec"]["command"];
        append(command, size, |_| json!("$(LONG) of each of the arguments"));
    }),
    ("a subPathExpr", |spec, size| {
        let mount = add_volume(spec, "expression", json!({"emptyDir": {}}));
        mount["subPathExpr"] = "$(LONG)".repeat(size / 7).into();
    }),
    ("envFrom", |spec, size| {
        let source = |idx| json!({"prefix": format!("P{idx}"), "configMapRef": {"name": "data"}});
        append(&mut spec["containers"][0]["envFrom"], size, source);
    }),
    ("keys of one ConfigMap", |spec, size| {
        let source = json!({"configMapKeyRef": {"name": "data", "key": "small"}});
        let variable = |idx| json!({"name": format!("K{idx}"), "valueFrom": source});
        append(&mut spec["containers"][0]["env"], size, variable);
    }),
    ("items of a volume", |spec, size| {
        let mut source = json!({"name": "data"});
        append(&mut source["items"], size, |idx| json!({"key": "large", "path": format!("{idx}")}));
        add_volume(spec, "items", json!({"configMap": source}));
    }),
    ("the downward API", |spec, size| {
        let field = json!({"apiVersion": "v1", "fieldPath": "metadata.annotations['note']"});
        let mut items = Value::Null;
        append(&mut items, size, |idx| json!({"path": format!("{idx}"), "fieldRef": field}));
        add_volume(spec, "fields", json!({"downwardAPI": {"items": items}}));
    }),
    ("projected sources", |spec, size| {
        let mut sources = Value::Null;
        append(&mut sources, size.min(25_000), |_| json!({"configMap": {"name": "data"}}));
        add_volume(spec, "sources", json!({"projected": {"sources": sources}}));
    }),
    ("volumes", |spec, size| {
        for idx in 0..size / 130 {
            add_volume(spec, &format!("v{idx}"), json!({"configMap": {"name": "data"}}));
        }
    }),
    ("containers", |spec, size| {
        let container = |idx| json!({"name": format!("c{idx}"), "image": "img:1"});
        // Defaults make a container six times as large.
        append(&mut spec["containers"], size / 6, container);
    }),
    ("text in events", |spec, size| {
        let names = &mut spec["containers"][0]["securityContext"]["capabilities"]["add"];
        append(names, size, |idx| json!(format!("NOT_A_CAPABILITY_OF_THIS_KERNEL_{idx}")));
    }),
    ("DNS options", |spec, size| {
        append(&mut spec["dnsConfig"]["options"], size, |idx| json!({"name": format!("o{idx}")}));
    }),
];

/// Appends items of about `size` bytes in all to a list.
fn append(list: &mut Value, size: usize, item: impl Fn(usize) -> Value) {
    if list.is_null() {
        *list = json!([]);
    }
    let n_items = size / (item(size / 10).to_string().len() + 1);
    list.as_array_mut().unwrap().extend((0..n_items).map(item));
}

/// Adds a volume, and returns its mount in the first container.
fn add_volume<'a>(spec: &'a mut Value, name: &str, mut volume: Value) -> &'a mut Value {
    volume["name"] = name.into();
    spec["volumes"].as_array_mut().unwrap().push(volume);
    let mounts = spec["containers"][0]["volumeMounts"].as_array_mut().unwrap();
    mounts.push(json!({"name": name, "mountPath": format!("/{name}")}));
    mounts.last_mut().unwrap()
}

/// A pod of these shapes and sizes, which the API accepts.
fn valid_pod(shapes: &[(usize, usize)]) -> Value {
    let long = "x".repeat(50_000);
    let container = json!({"name": "main", "image": "img:1", "volumeMounts": [],
        "env": [{"name": "LONG", "value": long}]});
    let mut pod = json!({
        "metadata": {"name": "large", "namespace": "red", "uid": "large", "annotations": {"note": long}},
        "spec": {"containers": [container], "volumes": []},
    });
    for (shape, size) in shapes {
        SHAPES[*shape].1(&mut pod["spec"], *size);
    }
    KIND.default(&mut pod);
    assert_eq!(KIND.validate(&pod, None).first(), None);
    pod
}

/// Runs a pod next to a new one of another team, and checks what the agent allocates and reports.
fn check(shapes: &[(usize, usize)]) {
    let names: Vec<_> = shapes.iter().map(|(shape, size)| (SHAPES[*shape].0, size)).collect();
    let data = json!({"data": {"small": "x", "large": "x".repeat(100_000)}});
    let mut neighbour = one_container(json!({}));
    neighbour["metadata"] = json!({"name": "late", "namespace": "blue", "uid": "late"});
    let changes = vec![
        testing::change(CONFIG_MAPS, "red", "data", "data", &data),
        testing::change(PODS, "red", "large", "large", &valid_pod(shapes)),
        testing::change(PODS, "blue", "late", "late", &neighbour),
    ];
    assert!(changes[1].object_json.len() <= OBJECT_BYTES, "{names:?}");
    let size: usize = changes.iter().map(|change| change.object_json.len()).sum();

    let dir = TempDir::new();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    let rig = runtime.block_on(Rig::over(one_container(json!({})), Some(dir.clone())));
    let pods = PodManager::new(Arc::clone(&rig.agent.workers));
    let allocated = measure(|| {
        runtime.block_on(async {
            pods.assigned(rig.agent.cache.apply(false, changes));
            // This ends before failed volumes are tried again.
            tokio::time::sleep(Duration::from_millis(400)).await;
        });
    });
    let n_written = size_of_files(&dir);
    drop(runtime);
    dirs::remove(&dir).unwrap();

    let peak = allocated.bytes_max as usize;
    let total = allocated.bytes_total as usize;
    assert!(peak <= 40 * size + EXPANSION_BYTES, "{names:?}: a peak of {peak} bytes");
    assert!(total <= 100 * size + EXPANSION_BYTES, "{names:?}: {total} bytes in all");
    assert!(n_written <= 2 * size + EXPANSION_BYTES, "{names:?}: files of {n_written} bytes");

    let mut phases = BTreeMap::new();
    let mut has_warning = false;
    while let Some(batch) = rig.agent.outbox.take() {
        assert!(batch.encoded_len() < RPC_MESSAGE_BYTES / 2, "{names:?}");
        for update in batch.pods {
            let status: Option<PodStatus> = serde_json::from_slice(&update.status_json).ok();
            phases.insert(update.name, status.unwrap_or_default().phase());
        }
        for json in batch.events_json {
            assert!(json.len() < 32 << 10, "{names:?}");
            let event: Value = serde_json::from_slice(&json).unwrap();
            has_warning |= event["type"] == "Warning" && event["involvedObject"]["name"] == "large";
        }
        rig.agent.outbox.commit_all_for_test();
    }
    assert_eq!(phases["late"], PodPhase::Running, "{names:?}");
    let runs = phases.get("large") == Some(&PodPhase::Running);
    assert!(runs || has_warning, "{names:?}: the pod neither runs nor says why");
}

fn size_of_files(dir: &std::path::Path) -> usize {
    let size = |path: PathBuf| match path.symlink_metadata().unwrap() {
        metadata if metadata.is_dir() => size_of_files(&path),
        metadata => metadata.len() as usize,
    };
    kontiki_agent_core::files::list(dir).map(size).sum()
}

/// What the shapes of one pod may add together.
const MAX_SIZE: usize = OBJECT_BYTES - 120_000;

#[test]
fn pods_at_the_size_limit_cost_linear_work_and_hold_up_no_neighbour() {
    for shape in 0..SHAPES.len() {
        check(&[(shape, MAX_SIZE)]);
    }
}

#[test]
fn random_pods_cost_linear_work_and_hold_up_no_neighbour() {
    for seed in 0..24 {
        let random = SeededRandom::new(seed);
        let below = |bound: usize| random.below(bound as u64) as usize;
        let chosen: BTreeSet<usize> = (0..3).map(|_| below(SHAPES.len())).collect();
        // Sizes are spread over all orders of magnitude, because small pods pass the limits.
        let shapes = chosen.into_iter().map(|shape| (shape, (MAX_SIZE / 3) >> below(12)));
        check(&shapes.collect::<Vec<_>>());
    }
}

#[test]
fn pod_with_the_most_containers_holds_up_no_neighbour() {
    let shape = SHAPES.iter().position(|(name, _)| *name == "containers");
    check(&[(shape.unwrap(), 48_000)]);
}

#[tokio::test(start_paused = true)]
async fn status_that_cannot_be_stored_is_replaced_by_an_event() {
    let mut rig = Rig::new(one_container(json!({"image": "x".repeat(OBJECT_BYTES)}))).await;
    rig.advance(SECOND / 5).await;
    assert!(rig.last.as_ref().unwrap().status_json.is_empty());
    assert!(!rig.messages("FailedStatusUpdate").is_empty());
}
