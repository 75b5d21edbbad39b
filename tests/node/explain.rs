//! `kontiki explain` names the cause of common mistakes in its first line, from what a real agent
//! reports, and from trying the pods' ports.

use kontiki_tests::{LocalCluster, eventually};
use serde_json::{Value, json};

use crate::busybox::{IMAGE, load_busybox};

/// A Deployment of one sleeping container, with `container` and `pod` merged into its specs.
fn deployment(name: &str, container: &Value, pod: &Value) -> Value {
    let merged = |mut base: Value, more: &Value| {
        let fields = more.as_object().unwrap().clone();
        base.as_object_mut().unwrap().extend(fields);
        base
    };
    let sleeper =
        json!({"name": "app", "image": IMAGE, "command": ["/bin/busybox", "sleep", "1000"]});
    let spec =
        json!({"containers": [merged(sleeper, container)], "terminationGracePeriodSeconds": 1});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": merged(spec, pod)},
    }})
}

#[tokio::test(flavor = "multi_thread")]
async fn first_line_names_the_cause() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let closed_port = json!({"tcpSocket": {"port": 81}, "periodSeconds": 1, "failureThreshold": 1});
    let crash = "echo 'FATAL: no database' >&2; exit 3";
    let none = json!({});
    // The name, what is wrong with the container and with the pod, the first line, and a later one.
    let cases = [
        (
            "crash",
            json!({"command": ["/bin/busybox", "sh", "-c", crash]}),
            &none,
            "Container app exited with code 3.",
            "| FATAL: no database",
        ),
        (
            "no-command",
            json!({"command": ["/app/server"]}),
            &none,
            "Container app cannot run its command.",
            "/app/server",
        ),
        (
            "no-image",
            json!({"image": "absent:1", "imagePullPolicy": "Never"}),
            &none,
            "Container app cannot get its image absent:1.",
            "kontiki image load",
        ),
        (
            "no-secret",
            json!({"envFrom": [{"secretRef": {"name": "db"}}]}),
            &none,
            "Container app cannot be configured: secret \"db\" not found",
            "0 of 1 pods ready",
        ),
        (
            "unready",
            json!({"readinessProbe": closed_port}),
            &none,
            "Container app fails its readiness probe.",
            "Nothing listens on port 81",
        ),
        (
            "not-alive",
            json!({"livenessProbe": closed_port}),
            &none,
            "Container app is restarted because its liveness probe fails.",
            "Nothing listens on port 81",
        ),
        (
            "no-account",
            json!({}),
            &json!({"serviceAccountName": "nobody"}),
            "Its pods cannot be created",
            "kubectl create serviceaccount -n default nobody",
        ),
    ];
    // The name, where the program listens, the Service's target port, and a line of the output.
    let servers = [
        ("loopback", "127.0.0.1:8000", 8000, "listens on port 8000 only at 127.0.0.1."),
        ("other-port", "8000", 80, "Set the Service's `targetPort` to 8000."),
        ("open", "8000", 8000, "accepts connections on port 8000."),
    ];
    let exposed = servers.iter().flat_map(|(name, address, target, _)| {
        let server = json!({"command": ["/bin/busybox", "httpd", "-f", "-p", address]});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": target}]}});
        [deployment(name, &server, &none), service]
    });
    let items = cases.iter().map(|it| deployment(it.0, &it.1, it.2)).chain(exposed);
    let list = json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items)});
    cluster.kubectl().apply(&list.to_string()).await.unwrap();
    for (name, _, _, first, later) in &cases {
        eventually(&format!("{name} is explained"), || async {
            let output = cluster.run_ok(&["explain", "deployment", name]);
            assert!(!output.contains("SCORE"), "{output}");
            (output.starts_with(first) && output.contains(later)).then_some(())
        })
        .await;
    }
    for (name, _, _, expected) in servers {
        eventually(&format!("service {name} is explained"), || async {
            cluster.run_ok(&["explain", "service", name]).contains(expected).then_some(())
        })
        .await;
    }

    // Only those who may forward ports learn where a pod listens.
    let kubectl = cluster.kubectl();
    let pods = kubectl.json(&["get", "pods", "-l", "app=loopback"]).await.unwrap();
    let pod = pods["items"][0]["metadata"]["name"].as_str().unwrap();
    let check = |object: &str| {
        format!("/api/v1/namespaces/default/{object}/proxy?kontiki.io/check=connect")
    };
    let of_pod = check(&format!("pods/{pod}:8000"));
    let of_service = check("services/loopback:80");
    assert!(kubectl.run(&["get", "--raw", &of_pod, "--as=ann"]).await.is_err());
    for (name, verb, listeners) in
        [("proxy", "get", json!(null)), ("portforward", "create", json!(["127.0.0.1:8000"]))]
    {
        let verb = format!("--verb={verb}");
        let resource = format!("--resource=pods/{name}");
        kubectl.run(&["create", "role", name, &verb, &resource]).await.unwrap();
        kubectl.run(&["create", "rolebinding", name, "--role", name, "--user=ann"]).await.unwrap();
        let answer = kubectl.run(&["get", "--raw", &of_pod, "--as=ann"]).await.unwrap();
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!(answer, json!({"outcome": "refused", "listeners": listeners}));
    }
    let error = kubectl.run(&["get", "--raw", &of_service]).await.unwrap_err().to_string();
    assert!(error.contains("only a pod can be checked"), "{error}");

    let from = json!([{"podSelector": {"matchLabels": {"app": "loopback"}}}]);
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "only-loopback"},
        "spec": {"podSelector": {"matchLabels": {"app": "open"}}, "ingress": [{"from": from}]}});
    cluster.kubectl().apply(&policy.to_string()).await.unwrap();
    for (app, is_blocked) in [("loopback", false), ("other-port", true)] {
        let selector = format!("app={app}");
        let pods = cluster.kubectl().json(&["get", "pods", "-l", &selector]).await.unwrap();
        let client = format!("pod/{}", pods["items"][0]["metadata"]["name"].as_str().unwrap());
        let output = cluster.run_ok(&["explain", "service/open", "--from", &client]);
        assert_eq!(output.starts_with("No NetworkPolicy admits pod"), is_blocked, "{output}");
    }
}
