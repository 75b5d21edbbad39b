//! Tests that requests get the same responses as from kube-apiserver: the field and the type of
//! every error, warnings, and stored values.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_base::resources::ResourceId;
use kontiki_scheme::kind::Kind;
use serde_json::{Value, json};

use crate::auth::subject_access_review::{evaluation_error, validate_selectors};
use crate::by_resource;
use crate::testing::{Case, FakeObjects, created, with};

fn kind(resource: &str) -> &'static Kind {
    by_resource(&ResourceId::new(resource)).unwrap()
}

/// The distinct causes, sorted, such as `spec.a Invalid, spec.b Required`.
fn causes(errors: &[FieldError]) -> String {
    let mut causes: Vec<String> =
        (errors.iter()).map(|error| format!("{} {:?}", error.field, error.kind)).collect();
    causes.sort();
    causes.dedup();
    causes.join(", ")
}

/// Asserts that `answer` returns no errors for `valid`, and the expected causes for each case.
/// Reports all differences at once.
fn check(valid: &Value, cases: &[Case<'_>], answer: impl Fn(Value) -> Vec<FieldError>) {
    assert_eq!(causes(&answer(valid.clone())), "");
    let wrong: Vec<String> = (cases.iter())
        .filter_map(|(pointer, value, expected)| {
            let actual = causes(&answer(with(valid, pointer, value)));
            (actual != *expected).then(|| format!("{pointer} {value}: {actual}"))
        })
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn creates(resource: &str, valid: &Value, cases: &[Case<'_>]) {
    let kind = kind(resource);
    check(valid, cases, |new| kind.validate(&created(kind, &new), None));
}

fn updates(resource: &str, old: &Value, cases: &[Case<'_>]) {
    let kind = kind(resource);
    let old = with(&created(kind, old), "/status", &old["status"]);
    check(&old, cases, |mut new| {
        kind.default(&mut new);
        kind.prepare_update(&mut new, &old);
        kind.validate(&new, Some(&old))
    });
}

fn statuses(resource: &str, old: &Value, cases: &[Case<'_>]) {
    let kind = kind(resource);
    let old = created(kind, old);
    check(&old, cases, |new| kind.validate_status(&new, &old));
}

fn pod() -> Value {
    json!({"metadata": {"labels": {"app": "a"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

fn workload() -> Value {
    json!({"spec": {"selector": {"matchLabels": {"app": "a"}}, "template": pod()}})
}

fn job() -> Value {
    let template = with(&pod(), "/spec/restartPolicy", &json!("Never"));
    json!({"metadata": {"uid": "u"}, "spec": {"template": template}})
}

fn claim() -> Value {
    json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

#[test]
#[rustfmt::skip]
fn first_source_of_a_volume_is_validated_and_others_are_forbidden() {
    let volume = |source: Value| json!([with(&source, "/name", &json!("v"))]);
    let iscsi = |iqn: &str| volume(json!({"iscsi": {"targetPortal": "a", "iqn": iqn}}));
    let at = "/spec/volumes";
    creates("pods", &pod(), &[
        (at, volume(json!({"emptyDir": {}, "cephfs": {}, "downwardAPI": {}})), "spec.volumes[0].cephFS Forbidden, spec.volumes[0].downwarAPI Forbidden"),
        (at, volume(json!({"gcePersistentDisk": {}, "secret": {}})), "spec.volumes[0].persistentDisk.pdName Required, spec.volumes[0].secret Forbidden"),
        (at, volume(json!({"nfs": {"server": "a"}})), "spec.volumes[0].nfs.path Invalid, spec.volumes[0].nfs.path Required"),
        (at, iscsi("iqn.2001-04.com.example:disk"), ""),
        (at, iscsi("iqn.2001-04.com.example"), "spec.volumes[0].iscsi.iqn Invalid"),
        (at, iscsi("eui.0123456789abcdef"), ""),
        (at, iscsi("naa.0123456789abcdef"), "spec.volumes[0].iscsi.iqn Invalid"),
        (at, volume(json!({"azureDisk": {"diskName": "a", "diskURI": "b"}})), "spec.volumes[0].azureDisk.diskURI NotSupported"),
        (at, volume(json!({"flexVolume": {"driver": "a", "options": {"k8s.io/a": "b"}}})), "spec.volumes[0].flexVolume.options[k8s.io/a] Invalid"),
        (at, volume(json!({"quobyte": {"registry": "a:1,b", "volume": "c"}})), "spec.volumes[0].quobyte.registry Invalid"),
        (at, volume(json!({"gitRepo": {"repository": "a", "directory": ".."}})), "spec.volumes[0].gitRepo.directory Invalid"),
        (at, volume(json!({"storageos": {}})), "spec.volumes[0].storageos.volumeName Required"),
    ]);
    let mounted = with(&pod(), "/spec/containers/0/volumeMounts", &json!([{"name": "v", "mountPath": "/v"}]));
    creates("pods", &with(&mounted, at, &volume(json!({}))), &[
        (at, volume(json!({"secret": {}})), "spec.containers[0].volumeMounts[0].name NotFound, spec.volumes[0].secret.secretName Required"),
    ]);
}

#[test]
#[rustfmt::skip]
fn pod_specs() {
    let user = "/spec/securityContext/windowsOptions/runAsUserName";
    let bad_user = "spec.securityContext.windowsOptions.runAsUserName Invalid";
    let spread = |labels: Value| json!([{
        "maxSkew": 1, "topologyKey": "a", "whenUnsatisfiable": "DoNotSchedule", "matchLabelKeys": ["app"],
        "labelSelector": {"matchLabels": labels},
    }]);
    creates("pods", &pod(), &[
        ("/spec/resourceClaims", json!([{"name": "a", "resourceClaimName": "A B"}]), "spec.resourceClaims[0].resourceClaimName Invalid"),
        (user, json!("example.com\\jo"), ""),
        (user, json!("a\\b\\c"), bad_user),
        (user, json!("jo@example.com"), bad_user),
        ("/spec/topologySpreadConstraints", spread(json!({"tier": "a"})), ""),
        ("/spec/topologySpreadConstraints", spread(json!({"app": "a"})), "spec.topologySpreadConstraints[0][0] Invalid"),
        ("/spec/dnsConfig/searches", json!(["_tcp.a_b.example", "a_"]), "spec.dnsConfig.searches[1] Invalid"),
        ("/spec/dnsConfig/nameservers", json!(["2001:DB8::1", "::ffff:192.0.2.1"]), "spec.dnsConfig.nameservers[1] Invalid"),
        ("/spec/containers/0/envFrom", json!([{"configMapRef": {"name": "a-"}}]), ""),
        ("/spec/containers/0/env", json!([{"name": "A", "valueFrom": {"fileKeyRef": {"key": "A", "path": "a"}}}]),
         "spec.containers[0].env[0].valueFrom.fileKeyRef.volumeName NotFound, spec.containers[0].env[0].valueFrom.fileKeyRef.volumeName Required"),
        ("/spec/initContainers", json!([{"name": "d", "image": "i", "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]}]),
         "spec.initContainers[0].resizePolicy[0].restartPolicy Invalid"),
        ("/metadata/annotations", json!({"scheduler.alpha.kubernetes.io/tolerations": "{"}), "metadata.annotations Invalid"),
    ]);
    let confined = with(&pod(), "/spec/securityContext/seccompProfile/type", &json!("RuntimeDefault"));
    let annotation = "/metadata/annotations/seccomp.security.alpha.kubernetes.io~1pod";
    creates("pods", &confined, &[
        (annotation, json!("docker/default"), ""),
        (annotation, json!("unconfined"), "spec.securityContext.seccompProfile.type Forbidden"),
        (annotation, json!("a"), "metadata.annotations.seccomp.security.alpha.kubernetes.io/pod Invalid, spec.securityContext.seccompProfile.type Forbidden"),
    ]);
    let hasty = with(&pod(), "/spec/terminationGracePeriodSeconds", &json!(-5));
    assert_eq!(created(kind("pods"), &hasty)["spec"]["terminationGracePeriodSeconds"], 1);
    statuses("pods", &pod(), &[
        ("/status/resourceClaimStatuses", json!([{"name": "a"}]), "status.resourceClaimStatuses[0].name Invalid"),
        ("/status/containerStatuses", json!([{"name": "c", "user": {"linux": {"uid": -1}}}]), "status.containerStatuses[0].user.linux.uid Invalid"),
        ("/status/containerStatuses", json!([{"name": "c", "user": {"linux": {"uid": u32::MAX, "gid": u32::MAX}}}]), ""),
        ("/status/containerStatuses", json!([{"name": "c", "user": {"linux": {"uid": 4_294_967_296_u64}}}]), "status.containerStatuses[0].user.linux.uid Invalid"),
    ]);
}

/// Here Kontiki differs on purpose: upstream drops the field.
#[test]
#[rustfmt::skip]
fn stop_signal_must_be_a_signal() {
    let at = "/spec/containers/0/lifecycle/stopSignal";
    let invalid = "spec.containers[0].lifecycle.stopSignal Invalid";
    creates("pods", &pod(), &[
        (at, json!("SIGQUIT"), ""), (at, json!("SIGRTMIN+3"), ""), (at, json!("15"), ""),
        (at, json!("SIGRTMIN+16"), invalid), (at, json!("NONSENSE"), invalid),
    ]);
}

#[test]
#[rustfmt::skip]
fn empty_object_is_a_change_where_go_has_a_pointer() {
    updates("pods", &pod(), &[
        ("/spec/affinity", json!({}), "spec Forbidden"),
        ("/spec/resources", json!({}), "spec Forbidden"),
        ("/spec/containers/0/securityContext", json!({}), "spec Forbidden"),
        ("/spec/containers/0/resources/limits", json!({}), ""),
        ("/spec/nodeSelector", json!({}), ""),
        ("/spec/volumes", json!([]), ""),
    ]);
    let gated = with(&pod(), "/spec/schedulingGates", &json!([{"name": "a"}]));
    updates("pods", &gated, &[("/spec/affinity/nodeAffinity", json!({}), "")]);
}

#[test]
#[rustfmt::skip]
fn workloads() {
    let junk = ("/spec/selector/matchLabels/app", json!("a b"));
    creates("deployments.apps", &workload(), &[
        (junk.0, junk.1.clone(), "spec.selector Invalid, spec.selector.matchLabels Invalid"),
        ("/spec/strategy/type", json!("a"), "spec.strategy NotSupported"),
        ("/spec/template/spec/volumes", json!([{"name": "v", "image": {}}]), "spec.template.spec.volumes[0].image.reference Required"),
    ]);
    creates("daemonsets.apps", &workload(), &[(junk.0, junk.1, "spec.selector.matchLabels Invalid")]);
    let template = with(&claim(), "/metadata/name", &json!("data"));
    creates("statefulsets.apps", &with(&workload(), "/spec/volumeClaimTemplates", &json!([template])), &[
        ("/spec/selector", Value::Null, "spec.selector Required, spec.template.metadata.labels Invalid"),
        ("/spec/volumeClaimTemplates/0/kind", json!("persistentVolumeClaim"), ""),
        ("/spec/template/spec/hostname", json!("A B"), ""),
        ("/spec/template/spec/containers/0/volumeDevices", json!([{"name": "data", "devicePath": "/dev/a"}]), ""),
        ("/spec/template/spec/volumes", json!([{}]), "spec.template.spec.volumes[1].name Required"),
    ]);
}

#[test]
#[rustfmt::skip]
fn job_template_changes_only_while_it_is_suspended_without_pods() {
    let at = "/spec/template/spec/containers/0/resources/requests/cpu";
    let cpu = json!("1");
    updates("jobs.batch", &job(), &[(at, cpu.clone(), "spec.template Invalid")]);
    let mut suspended = with(&job(), "/spec/suspend", &json!(true));
    suspended["status"] = json!({"startTime": "2026-01-01T00:00:00Z", "conditions": [{"type": "Suspended", "status": "True"}]});
    updates("jobs.batch", &suspended, &[
        (at, cpu.clone(), ""),
        ("/spec/template/spec/affinity/nodeAffinity", json!({}), ""),
        ("/spec/template/spec/containers/0/image", json!("j"), "spec.template Invalid"),
        ("/spec/template/metadata/labels/job-name", Value::Null, "spec.template.metadata.labels[job-name] Required"),
    ]);
    suspended["status"]["active"] = json!(1);
    updates("jobs.batch", &suspended, &[(at, cpu, "spec.template Invalid")]);
    statuses("jobs.batch", &job(), &[
        ("/status/uncountedTerminatedPods", json!({"succeeded": ["a", ""], "failed": ["a"]}),
         "status.uncountedTerminatedPods.failed[0] Duplicate, status.uncountedTerminatedPods.succeeded[1] Invalid"),
    ]);
}

#[test]
#[rustfmt::skip]
fn networks() {
    let ranges = "/metadata/annotations/service.beta.kubernetes.io~1load-balancer-source-ranges";
    creates("services", &json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}}), &[
        ("/metadata/name", json!("7zip"), ""),
        ("/spec/loadBalancerSourceRanges", json!([" 192.0.2.0/24", "192.0.2.1/24"]), "spec.LoadBalancerSourceRanges[1] Invalid"),
        (ranges, json!("192.0.2.0/24, 198.51.100.0/24"), ""),
        (ranges, json!("a"), "metadata.annotations[service.beta.kubernetes.io/load-balancer-source-ranges] Invalid"),
    ]);
    creates("endpointslices.discovery.k8s.io", &json!({"addressType": "FQDN", "endpoints": [{"addresses": ["a.example."]}], "ports": [{}]}), &[
        ("/endpoints/0/addresses/0", json!("a"), "endpoints[0].addresses[0] Invalid"),
        ("/endpoints/0/hints/forNodes", json!([{"name": ""}]), "endpoints[0].hints.forNodes[0].name Invalid"),
        ("/ports/0", json!({"protocol": "", "appProtocol": ""}), "ports[0].appProtocol Invalid, ports[0].protocol NotSupported"),
    ]);
}

#[test]
#[rustfmt::skip]
fn storage() {
    let csi = json!({"driver": "a.example", "volumeHandle": "a"});
    let volume = json!({"spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "csi": csi, "volumeAttributesClassName": "a"}});
    creates("persistentvolumes", &volume, &[
        ("/spec/csi/controllerExpandSecretRef", json!({"name": "A B", "namespace": "a"}), "spec.csi.controllerExpandSecretRef.name Invalid"),
        ("/spec/csi/nodeStageSecretRef", json!({}), ""),
    ]);
    updates("persistentvolumes", &volume, &[
        ("/spec/volumeAttributesClassName", Value::Null, "spec.volumeAttributesClassName Forbidden"),
        ("/spec/csi/nodeStageSecretRef", json!({}), "spec.persistentvolumesource Forbidden"),
    ]);
    updates("persistentvolumeclaims", &claim(), &[("/spec/volumeMode", json!("Block"), "spec Forbidden, volumeMode Invalid")]);
    statuses("persistentvolumeclaims", &claim(), &[
        ("/status/allocatedResourceStatuses/storage", json!("a"), "status.allocatedResourceStatuses NotSupported"),
        ("/status/allocatedResources/cpu", json!("1"), "status.allocatedResources NotSupported"),
    ]);
    let inline = json!({"inlineVolumeSpec": {"accessModes": ["ReadWriteOnce"], "csi": csi}});
    creates("volumeattachments.storage.k8s.io", &json!({"spec": {"attacher": "a", "nodeName": "a", "source": inline}}), &[
        ("/spec/source/inlineVolumeSpec/storageClassName", json!("a"), "spec.source.inlineVolumeSpec.storageClassName Forbidden"),
    ]);
    let drivers = kind("csidrivers.storage.k8s.io");
    let old = created(drivers, &json!({}));
    let mut new = with(&old, "/spec/podInfoOnMount", &json!(true));
    drivers.prepare_update(&mut new, &old);
    assert_eq!([&old["metadata"]["generation"], &new["metadata"]["generation"]], [&Value::Null, &json!(1)]);
}

#[test]
#[rustfmt::skip]
fn other_kinds() {
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
    let metric = json!({"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c", "target": {"type": "Utilization", "averageUtilization": 5}}});
    creates("horizontalpodautoscalers.autoscaling", &json!({"spec": {"maxReplicas": 2, "scaleTargetRef": target, "metrics": [metric]}}), &[
        ("/spec/metrics/0/containerResource/name", json!("memroy"), "spec.metrics[0].containerResource.name Invalid"),
    ]);
    creates("poddisruptionbudgets.policy", &json!({}), &[("/metadata/name", json!("A_b"), "")]);
    creates("runtimeclasses.node.k8s.io", &json!({"handler": "a"}), &[
        ("/scheduling/tolerations", json!([{"key": "a"}, {"key": "a"}]), "scheduling.tolerations[1] Duplicate"),
    ]);
    let selector = json!({"cel": {"expression": "device.attributes['a.example'].b && device.capacity['a.example'].c.isInteger()"}});
    creates("deviceclasses.resource.k8s.io", &json!({"spec": {"selectors": [selector]}}), &[
        ("/spec/selectors/0/cel/expression", json!("device.drivr == 1"), "spec.selectors[0].cel.expression Invalid"),
    ]);
    creates("resourceclaimtemplates.resource.k8s.io", &json!({}), &[
        ("/spec/metadata/namespace", json!("a"), "spec.metadata.namespace Forbidden"),
    ]);
    let range = created(kind("limitranges"), &json!({"metadata": {"name": "", "uid": "u"}}));
    assert_eq!(range["metadata"]["name"], "u");
}

#[test]
#[rustfmt::skip]
fn admin_access_is_checked_when_it_is_requested_or_allocated() {
    let objects = FakeObjects::new(Vec::new());
    let claims = kind("resourceclaims.resource.k8s.io");
    let errors = |new: &Value, old: Option<&Value>| causes(&claims.validate_in_cluster(new, old, &objects));
    let claim = json!({"spec": {"devices": {"requests": [{"exactly": {"adminAccess": true}}]}}});
    let allocated = with(&claim, "/status/allocation/devices/results", &json!([{"adminAccess": true}]));
    assert_eq!(errors(&claim, None), "spec.devices.requests[0].adminAccess Forbidden");
    assert_eq!(errors(&allocated, Some(&claim)), "status.allocation.devices.results[0].adminAccess Forbidden");
    assert_eq!(errors(&allocated, Some(&allocated)), "");
    assert_eq!(errors(&claim, Some(&allocated)), "");
}

#[test]
#[rustfmt::skip]
fn changed_claim_template_is_validated_again() {
    let template = json!({"spec": {"spec": {"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "b"}}]}}}});
    updates("resourceclaimtemplates.resource.k8s.io", &template, &[
        ("/spec/spec/devices/requests/0/exactly/count", json!(-1), "spec Invalid, spec.spec.devices.requests[0].exactly.count Invalid"),
    ]);
}

#[test]
#[rustfmt::skip]
fn empty_values_that_differ_from_absent_ones() {
    let decoded = |resource: &str, mut sent: Value| {
        kind(resource).prune(&mut sent).unwrap();
        created(kind(resource), &sent)
    };
    let autoscalers = "horizontalpodautoscalers.autoscaling";
    let autoscaler = decoded(autoscalers, json!({"spec": {
        "maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
        "behavior": {"scaleDown": {"policies": []}},
    }}));
    assert_eq!(causes(&kind(autoscalers).validate(&autoscaler, None)), "spec.behavior.scaleDown.policies Required");
    updates("services", &json!({"spec": {"ports": [{"port": 80}]}}), &[
        ("/spec/ipFamilyPolicy", json!(""), "spec.ipFamilyPolicy NotSupported"),
    ]);
    let template = decoded("podtemplates", json!({"template": {"spec": {"overhead": {}}}}));
    assert_eq!(template.pointer("/template/spec/overhead"), None);
    let old = decoded("pods", json!({"spec": {"containers": [{"name": "a", "image": "b"}]}}));
    let mut new = with(&old, "/spec/overhead", &json!({}));
    kind("pods").prepare_update(&mut new, &old);
    assert_eq!(new, old);
}

#[test]
#[rustfmt::skip]
fn selectors_of_access_reviews() {
    let valid = json!({"resourceAttributes": {"labelSelector": {"requirements": [{"key": "a", "operator": "Exists"}]}}});
    let operator = "/resourceAttributes/labelSelector/requirements/0/operator";
    check(&valid, &[
        (operator, json!("In"), "spec.resourceAttributes.labelSelector.requirements[0].values Required"),
        (operator, json!("Near"), ""),
        ("/resourceAttributes/labelSelector/rawSelector", json!("a"), "spec.resourceAttributes.labelSelector.rawSelector Invalid"),
        ("/resourceAttributes/fieldSelector", json!({}), "spec.resourceAttributes.fieldSelector.requirements Required"),
    ], |spec| validate_selectors(&spec));
    assert_eq!(evaluation_error(&valid), None);
    let error = evaluation_error(&with(&valid, operator, &json!("Near")));
    assert_eq!(error.unwrap(), "spec.resourceAttributes.labelSelector ignored due to parse error");
}

#[test]
#[rustfmt::skip]
fn warnings() {
    let template = |pointer: &str, value: Value| json!({"template": with(&pod(), pointer, &value)});
    let preference = json!([{"weight": 1, "preference": {"matchExpressions": [{"key": "a", "operator": "In", "values": ["-1"]}]}}]);
    for (resource, object, expected) in [
        ("podtemplates", template("/spec/nodeSelector", json!({"node-role.kubernetes.io/master": ""})),
         r#"template.spec.nodeSelector[node-role.kubernetes.io/master]: use "node-role.kubernetes.io/control-plane" instead"#),
        ("podtemplates", template("/spec/volumes", json!([{"name": "v", "projected": {"sources": [{}]}}])),
         r#"volume "v" (Projected) has no sources provided"#),
        ("podtemplates", template("/spec/affinity/nodeAffinity/preferredDuringSchedulingIgnoredDuringExecution", preference),
         "template.spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].values[0]: -1 is invalid, "),
        ("services", json!({"spec": {"externalName": "a"}}), r#"spec.externalName is ignored when spec.type is not "ExternalName""#),
        ("services", json!({"spec": {"trafficDistribution": "PreferClose"}}), r#"spec.trafficDistribution: "PreferClose" is deprecated"#),
        ("nodes", json!({"spec": {"externalID": "a"}}), "spec.externalID: this field is deprecated"),
    ] {
        let warnings = kind(resource).warnings(&object, None);
        assert!(matches!(&warnings[..], [one] if one.starts_with(expected)), "{warnings:?}");
    }
}
