"""The measured requests, and the objects that they need."""

import base64
import json
import os
import time
from collections.abc import Callable
from dataclasses import dataclass

import objects
import protobuf
from client import (
    APPLY_PATCH,
    MERGE_PATCH,
    PROTOBUF,
    STRATEGIC_PATCH,
    TABLE,
    Client,
    Object,
    Request,
    RequestError,
)

NAMESPACES = ("changed", "created", "listed")
CHANGED = "/api/v1/namespaces/changed"
CREATED_PODS = "/api/v1/namespaces/created/pods"
LISTED_PODS = "/api/v1/namespaces/listed/pods"
DEPLOYMENTS = "/apis/apps/v1/namespaces/changed/deployments"
ROUTES = f"/apis/{objects.GROUP}/v1/namespaces/changed/routes"
N_LISTED = 300
# Concurrent writes go to different objects among this many.
N_CHANGED = 64
N_CONNECTIONS = 16
# The pause after a lone request, in which the servers' threads go to sleep.
LONE_PAUSE_S = 0.025
DEFINITION_TIMEOUT_S = 60


@dataclass(frozen=True)
class Operation:
    name: str
    # Builds the request for a serial number, which is never used twice.
    request: Callable[[int], Request]
    # The number of requests in one round.
    count: int
    n_connections: int = N_CONNECTIONS
    pause_s: float = 0
    uses_token: bool = False


def apply(path: str, configuration: Object) -> Request:
    return Request("PATCH", f"{path}/{configuration['metadata']['name']}?fieldManager=cd", configuration, APPLY_PATCH)


def create_namespaces(admin: Client) -> None:
    for name in NAMESPACES:
        admin.send(Request("POST", "/api/v1/namespaces", {"metadata": {"name": name}}))
        # Only a cluster with controllers creates this account itself.
        account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}
        admin.send(apply(f"/api/v1/namespaces/{name}/serviceaccounts", account))


def define_routes(admin: Client) -> None:
    admin.send(Request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", objects.route_definition()))
    deadline = time.monotonic() + DEFINITION_TIMEOUT_S
    while True:
        try:
            admin.send(Request("GET", ROUTES))
            return
        except RequestError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def create_objects(admin: Client) -> None:
    create_namespaces(admin)
    define_routes(admin)
    requests = [Request("POST", LISTED_PODS, objects.chart_pod(f"p{idx}", f"app{idx % 50}")) for idx in range(N_LISTED)]
    for idx in range(N_CHANGED):
        requests += [
            Request("POST", f"{CHANGED}/pods", objects.chart_pod(f"p{idx}")),
            Request("POST", ROUTES, objects.route(f"r{idx}")),
            apply(DEPLOYMENTS, objects.deployment(f"d{idx}")),
            apply(DEPLOYMENTS, objects.deployment(f"same{idx}")),
        ]
    requests += [
        Request("POST", ROUTES, objects.route("large")),
        Request("POST", f"{CHANGED}/configmaps", {"metadata": {"name": "lone"}}),
    ]
    admin.send_all(requests, N_CONNECTIONS)
    admin.send(Request("PATCH", f"{ROUTES}/large/status", objects.large_route_status(), MERGE_PATCH))


def operator_token(admin: Client) -> str:
    """The token of a ServiceAccount that RBAC allows to read pods."""
    binding = {
        "metadata": {"name": "request-costs"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "changed", "name": "default"}],
    }
    admin.send(Request("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding))
    response = admin.send(Request("POST", f"{CHANGED}/serviceaccounts/default/token", {"spec": {"expirationSeconds": 7200}}))
    return str(json.loads(response)["status"]["token"])


def pod_operations(admin: Client) -> list[Operation]:
    encoded_pod = admin.send(Request("POST", f"{CREATED_PODS}?dryRun=All", objects.chart_pod("template"), accept=PROTOBUF))

    def create_in_protobuf(serial: int) -> Request:
        return Request("POST", CREATED_PODS, protobuf.renamed_copy(encoded_pod, f"p{serial}"), PROTOBUF, PROTOBUF)

    def get_in_protobuf(serial: int) -> Request:
        return Request("GET", f"{LISTED_PODS}/p{serial % N_LISTED}", accept=PROTOBUF)

    def patch_label(serial: int) -> Request:
        patch = {"metadata": {"labels": {"build": str(serial)}}}
        return Request("PATCH", f"{CHANGED}/pods/p{serial % N_CHANGED}", patch, MERGE_PATCH, PROTOBUF)

    def patch_status(serial: int) -> Request:
        return Request("PATCH", f"{CHANGED}/pods/p{serial % N_CHANGED}/status", objects.pod_status(serial), STRATEGIC_PATCH, PROTOBUF)

    return [
        Operation("create a minimal pod", lambda serial: Request("POST", CREATED_PODS, objects.minimal_pod(f"p{serial}")), 128),
        Operation("create a chart's pod", lambda serial: Request("POST", CREATED_PODS, objects.chart_pod(f"p{serial}")), 128),
        Operation("create a chart's pod in protobuf", create_in_protobuf, 128),
        Operation("get a pod", lambda serial: Request("GET", f"{LISTED_PODS}/p{serial % N_LISTED}"), 320),
        Operation("get a pod in protobuf, with a token", get_in_protobuf, 320, uses_token=True),
        Operation("patch a pod's label", patch_label, 128),
        Operation("patch a pod's status", patch_status, 128),
    ]


def operator_operations() -> list[Operation]:
    release = base64.b64encode(os.urandom(150_000)).decode()

    def apply_changed(serial: int) -> Request:
        return apply(DEPLOYMENTS, objects.deployment(f"d{serial % N_CHANGED}", serial))

    def apply_unchanged(serial: int) -> Request:
        return apply(DEPLOYMENTS, objects.deployment(f"same{serial % N_CHANGED}"))

    def patch_route_status(name: str, serial: int) -> Request:
        return Request("PATCH", f"{ROUTES}/{name}/status", {"status": {"checked": serial}}, MERGE_PATCH)

    def create_secret(serial: int) -> Request:
        return Request("POST", f"{CHANGED}/secrets", {"metadata": {"name": f"s{serial}"}, "data": {"release": release}})

    return [
        Operation("apply a changed Deployment", apply_changed, 64),
        Operation("apply an unchanged Deployment", apply_unchanged, 64),
        Operation("create a custom object with CEL rules", lambda serial: Request("POST", ROUTES, objects.route(f"new{serial}")), 64),
        Operation("patch a custom object's status", lambda serial: patch_route_status(f"r{serial % N_CHANGED}", serial), 64),
        Operation("patch the status of one of 260 kB", lambda serial: patch_route_status("large", serial), 3, 1),
        Operation("apply a label to one of 260 kB", lambda serial: apply(ROUTES, objects.labelled_route("large", serial)), 3, 1),
        Operation("create a Secret of 150 kB", create_secret, 8, 1),
    ]


def sequential_operations() -> list[Operation]:
    lone = f"{CHANGED}/configmaps/lone"
    return [
        Operation("a lone write", lambda serial: Request("PATCH", lone, {"data": {"n": str(serial)}}, MERGE_PATCH), 30, 1, LONE_PAUSE_S),
        Operation("a lone get", lambda _: Request("GET", lone), 30, 1, LONE_PAUSE_S),
        Operation("list 300 pods", lambda _: Request("GET", LISTED_PODS), 3, 1),
        Operation("list 300 pods in protobuf, with gzip", lambda _: Request("GET", LISTED_PODS, accept=PROTOBUF, accepts_gzip=True), 3, 1),
        Operation("list 300 pods as kubectl's table", lambda _: Request("GET", LISTED_PODS, accept=TABLE, accepts_gzip=True), 3, 1),
    ]


def all_operations(admin: Client) -> list[Operation]:
    return pod_operations(admin) + operator_operations() + sequential_operations()
