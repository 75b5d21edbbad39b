//! Critical pods on a full node.

use kontiki_proto::node::AssignmentChange;

use super::*;
use crate::mirror::{Touched, resource};
use crate::pods::Pods;

fn assign(rig: &Rig, pods: &Pods, name: &str, cpu: &str, priority: i32) {
    let container = json!({
        "name": "main", "image": "img:1", "resources": {"requests": {"cpu": cpu}},
    });
    let spec = json!({
        "priority": priority, "containers": [container], "terminationGracePeriodSeconds": 5,
    });
    let pod =
        json!({"metadata": {"name": name, "namespace": "default", "uid": name}, "spec": spec});
    let change = AssignmentChange {
        resource: resource::PODS.into(),
        namespace: "default".into(),
        name: name.into(),
        uid: name.into(),
        object_json: pod.to_string().into(),
        ..AssignmentChange::default()
    };
    rig.node.mirror.apply(false, vec![change]);
    pods.assigned(Touched {
        pods: true,
        ..Touched::default()
    });
}

#[tokio::test(start_paused = true)]
async fn a_critical_pod_gets_the_room_of_another_when_that_has_ended() {
    let mut rig = Rig::new(one_container(json!({}))).await;
    let pods = Pods::new(Arc::clone(&rig.node));
    let watch = Arc::clone(&pods).watch_engine();
    let watch = kontiki_base::task::spawn(kontiki_base::task::TaskKind::Agent, watch);
    assign(&rig, &pods, "modest", "500m", 0);
    assign(&rig, &pods, "greedy", "1500m", 0);
    rig.pass(SECOND).await;
    rig.fake.set_ignores_sigterm(true);
    assign(&rig, &pods, "late", "1", 0);
    assign(&rig, &pods, "critical", "1", 2_000_000_000);
    rig.pass(3 * SECOND).await;
    assert_eq!(
        rig.messages("OutOfcpu").len(),
        1,
        "of the one that is not critical"
    );
    let why = "Preempted in order to admit critical pod";
    assert_eq!(rig.messages("Preempting"), [why]);
    assert!(rig.fake.running("kontiki_main_greedy").is_some());
    assert!(rig.fake.running("kontiki_main_critical").is_none());
    rig.pass(4 * SECOND).await;
    assert!(rig.fake.running("kontiki_main_greedy").is_none());
    assert!(rig.fake.running("kontiki_main_modest").is_some());
    assert!(rig.fake.running("kontiki_main_critical").is_some());
    watch.abort();
}
