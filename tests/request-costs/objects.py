"""The objects of the benchmark. They have the size and the shape of those that charts and operators send."""

from client import Object

GROUP = "bench.example"
# No scheduler has this name, so the pods stay pending.
SCHEDULER = "none"


def labels(app: str) -> dict[str, str]:
    return {
        "app.kubernetes.io/name": app,
        "app.kubernetes.io/instance": "prod",
        "app.kubernetes.io/version": "2.41.0",
        "app.kubernetes.io/component": "server",
        "app.kubernetes.io/managed-by": "Helm",
        "helm.sh/chart": f"{app}-11.3.2",
    }


def container(app: str, name: str) -> Object:
    return {
        "name": name,
        "image": f"images.example/{app}/{name}:2.41.0",
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"cpu": "1", "memory": "512Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": True,
            "runAsNonRoot": True,
        },
        "volumeMounts": [{"name": volume, "mountPath": f"/var/lib/{app}/{volume}"} for volume in ("config", "tls", "tmp")],
    }


def containers(app: str) -> list[Object]:
    settings = [{"name": f"APP_SETTING_{idx}", "value": f"value-of-setting-{idx}"} for idx in range(16)]
    secrets = [{"name": f"APP_SECRET_{idx}", "valueFrom": {"secretKeyRef": {"name": app, "key": f"key-{idx}"}}} for idx in range(3)]
    address = {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}
    probe = {"httpGet": {"path": "/healthz", "port": "http"}, "periodSeconds": 10, "timeoutSeconds": 5, "failureThreshold": 6}
    server = container(app, "server") | {
        "env": [*settings, *secrets, address],
        "ports": [{"name": "http", "containerPort": 8080}],
        "startupProbe": probe,
        "readinessProbe": probe,
        "livenessProbe": probe,
    }
    metrics = container(app, "metrics") | {"env": settings[:2], "ports": [{"name": "metrics", "containerPort": 9100}]}
    return [server, metrics]


def pod_template(app: str) -> Object:
    """About 4 kB of JSON, with an init container, a sidecar, probes, volumes and an anti-affinity."""
    annotations = {"checksum/config": "5f" * 32, "checksum/secret": "c3" * 32, "prometheus.io/scrape": "true"}
    same_app = {"labelSelector": {"matchLabels": {"app.kubernetes.io/name": app}}, "topologyKey": "kubernetes.io/hostname"}
    preference = {"weight": 1, "podAffinityTerm": same_app}
    command = ["/bin/sh", "-ec", "cp -r /defaults/. /var/lib/tmp && chmod -R g+w /var/lib/tmp"]
    return {
        "metadata": {"labels": labels(app), "annotations": annotations},
        "spec": {
            "schedulerName": SCHEDULER,
            "securityContext": {"fsGroup": 1001, "seccompProfile": {"type": "RuntimeDefault"}},
            "affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [preference]}},
            "initContainers": [container(app, "prepare") | {"command": command}],
            "containers": containers(app),
            "volumes": [
                {"name": "config", "configMap": {"name": app}},
                {"name": "tls", "secret": {"secretName": app}},
                {"name": "tmp", "emptyDir": {}},
            ],
        },
    }


def chart_pod(name: str, app: str = "shop") -> Object:
    template = pod_template(app)
    return {"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"] | {"name": name}, "spec": template["spec"]}


def minimal_pod(name: str) -> Object:
    spec = {"schedulerName": SCHEDULER, "automountServiceAccountToken": False, "containers": [{"name": "main", "image": "app:1"}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def pod_status(n_restarts: int) -> Object:
    """A kubelet's patch of the status of `chart_pod`."""
    since = "2026-01-01T00:00:00Z"
    running = {
        "ready": True,
        "restartCount": n_restarts,
        "image": "app:1",
        "imageID": "sha256:" + "ab" * 32,
        "state": {"running": {"startedAt": since}},
    }
    conditions = ("Initialized", "Ready", "ContainersReady", "PodScheduled")
    return {
        "status": {
            "phase": "Running",
            "conditions": [{"type": condition, "status": "True", "lastTransitionTime": since} for condition in conditions],
            "containerStatuses": [running | {"name": name} for name in ("metrics", "server")],
        },
    }


def deployment(name: str, build: int = 0) -> Object:
    """It is paused and has no replicas, so that a controller has little to do."""
    selector = {"matchLabels": {"app.kubernetes.io/name": "shop"}}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name, "labels": labels("shop") | {"build": str(build)}},
        "spec": {"replicas": 0, "paused": True, "selector": selector, "template": pod_template("shop")},
    }


def object_schema(properties: Object, rules: tuple[str, ...] = ()) -> Object:
    schema: Object = {"type": "object", "properties": properties}
    if rules:
        schema["x-kubernetes-validations"] = [{"rule": rule} for rule in rules]
    return schema


def route_definition() -> Object:
    """A CustomResourceDefinition with CEL rules on three levels."""
    string = {"type": "string", "maxLength": 253}
    integer = {"type": "integer"}
    backend = object_schema(
        {"name": string, "port": integer, "weight": integer | {"default": 1}},
        ("self.port > 0 && self.port < 65536", "self.name.matches('^[a-z0-9-]+$')"),
    )
    rule = object_schema(
        {"name": string, "path": string, "backends": {"type": "array", "maxItems": 8, "items": backend}},
        (
            "self.path.startsWith('/') && !self.path.contains('//')",
            "self.backends.all(a, self.backends.exists_one(b, a.name == b.name))",
        ),
    )
    rules = {
        "type": "array",
        "maxItems": 32,
        "items": rule | {"required": ["name"]},
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["name"],
    }
    spec = object_schema(
        {"min": integer, "max": integer, "owner": string, "rules": rules},
        ("self.min <= self.max", "self.owner == oldSelf.owner"),
    )
    strings = dict.fromkeys(("group", "kind", "name", "namespace", "status"), string)
    resource = object_schema(strings | {"health": object_schema({"status": string})})
    status = object_schema({"checked": integer, "resources": {"type": "array", "maxItems": 10000, "items": resource}})
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": object_schema({"spec": spec, "status": status})},
    }
    return {
        "metadata": {"name": f"routes.{GROUP}"},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": {"kind": "Route", "plural": "routes"}, "versions": [version]},
    }


def route(name: str) -> Object:
    backends = [{"name": f"web-{idx}", "port": 80} for idx in range(3)]
    rules = [{"name": f"r{idx}", "path": f"/shop/{idx}", "backends": backends} for idx in range(12)]
    spec = {"min": 1, "max": 9, "owner": "a", "rules": rules}
    return {"apiVersion": f"{GROUP}/v1", "kind": "Route", "metadata": {"name": name}, "spec": spec}


def labelled_route(name: str, build: int) -> Object:
    """The configuration of a manager that only owns one label."""
    return {"apiVersion": f"{GROUP}/v1", "kind": "Route", "metadata": {"name": name, "labels": {"build": str(build)}}}


def large_route_status() -> Object:
    """About 260 kB, like the status of an Argo CD application with 2,000 resources."""
    resource = {"group": "apps", "kind": "Deployment", "namespace": "prod", "status": "Synced", "health": {"status": "Healthy"}}
    return {"status": {"resources": [resource | {"name": f"component-{idx}"} for idx in range(2000)]}}
