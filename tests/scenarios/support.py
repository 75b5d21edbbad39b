"""What all scenarios share: a client, waits on conditions, a namespace of their own, containers to run, and the runner."""

import json
import os
import random
import subprocess
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from urllib.parse import urlencode

from kubernetes import config

SAMPLE, BUSYBOX = "kontiki-sample:v1", "kontiki-test-busybox:v1"
JSON, YAML = "application/json", "application/yaml"
MERGE, STRATEGIC = "application/merge-patch+json", "application/strategic-merge-patch+json"
JSON_PATCH, APPLY = "application/json-patch+json", "application/apply-patch+yaml"
ADMISSION = "/apis/admissionregistration.k8s.io/v1"

# Where kinds live that are not of the core group.
GROUPS = {
    "apps/v1": ("controllerrevisions", "daemonsets", "deployments", "replicasets", "statefulsets"),
    "authorization.k8s.io/v1": ("localsubjectaccessreviews",),
    "batch/v1": ("cronjobs", "jobs"),
    "certificates.k8s.io/v1": ("podcertificaterequests",),
    "discovery.k8s.io/v1": ("endpointslices",),
    "policy/v1": ("poddisruptionbudgets",),
    "rbac.authorization.k8s.io/v1": ("rolebindings",),
    "resource.k8s.io/v1": ("resourceclaims", "resourceclaimtemplates"),
    "storage.k8s.io/v1": ("csistoragecapacities",),
}
GROUP_OF = {resource: f"apis/{group}" for group, resources in GROUPS.items() for resource in resources}

CLIENT = config.new_client_from_config()
SCENARIOS = []


class Skip(Exception):
    """Says why a scenario cannot run here."""


def scenario(function):
    """Marks what the runner runs."""
    SCENARIOS.append(function)
    return function


# ---- Requests ----


def raw(method, path, body=None, content=JSON, redirect=True, **headers):
    """The answer to a request, whatever its status. Headers are written with _ for -."""
    sent = {"Accept": JSON, "Content-Type": content, **{name.replace("_", "-"): text for name, text in headers.items()}}
    if token := CLIENT.configuration.get_api_key_with_prefix("authorization"):
        sent["Authorization"] = token
    if body is not None and not isinstance(body, str):
        body = json.dumps(body)
    url = CLIENT.configuration.host.rstrip("/") + path
    pool = CLIENT.rest_client.pool_manager
    return pool.request(method, url, body=body, headers=sent, timeout=60, redirect=redirect)


def api(method, path, body=None, content=JSON, want=(200, 201, 202), **headers):
    """What a request brings, which has to have the status that is wanted."""
    answer = raw(method, path, body, content, **headers)
    statuses = (want,) if isinstance(want, int) else want
    assert answer.status in statuses, f"{method} {path}: {answer.status} {answer.data.decode()[:800]}"
    return answer.json()


def selected(path, labels="", fields=""):
    """The path of a collection's objects that have these labels and fields."""
    return f"{path}?{urlencode({'labelSelector': labels, 'fieldSelector': fields})}"


def everywhere(resource, labels):
    """The objects of all namespaces that have these labels."""
    return api("GET", selected(f"/{GROUP_OF.get(resource, 'api/v1')}/{resource}", labels))["items"]


def gone(path):
    return raw("GET", path).status == 404


def change(path, how):
    """Reads an object, changes it and writes it back; again if somebody else was faster."""
    for _ in range(20):
        it = api("GET", path)
        how(it)
        answer = raw("PUT", path, it)
        if answer.status != 409:
            assert answer.status == 200, f"PUT {path}: {answer.status} {answer.data.decode()[:800]}"
            return answer.json()
    raise AssertionError(f"{path}: a conflict each time")


def watched(path, revision, seconds=2):
    """What a watch tells within some seconds: pairs of a type and an object."""
    mark = "&" if "?" in path else "?"
    answer = raw("GET", f"{path}{mark}watch=1&resourceVersion={revision}&timeoutSeconds={seconds}")
    assert answer.status == 200, answer.data
    events = [json.loads(line) for line in answer.data.splitlines() if line.strip()]
    return [(event["type"], event["object"]) for event in events]


def kubectl(*words, check=True):
    command = [os.environ.get("KUBECTL", "kubectl"), *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert not check or done.returncode == 0, f"kubectl {' '.join(words)}: {done.stderr[-500:]}"
    return done.stdout


# ---- Waits and comparisons ----


def until(what, ask, seconds=90):
    """Asks until the answer is true, and returns it. An assertion that fails counts as not yet."""
    end, last = time.monotonic() + seconds, None
    while time.monotonic() < end:
        try:
            if last := ask():
                return last
        except AssertionError as error:
            last = error
        time.sleep(0.3)
    raise AssertionError(f"not in {seconds} s: {what}; last: {str(last)[:500]}")


def settle(seconds=2):
    """Time for controllers to do what they must not do: that nothing happens is no condition to wait for."""
    time.sleep(seconds)


def same(got, wanted, what="value"):
    assert got == wanted, f"{what}: got {str(got)[:600]}, wanted {str(wanted)[:600]}"


def has(text, part):
    assert part in text, f"{part!r} is not in {text[:900]!r}"


# ---- What objects say and are made of ----


def word():
    """A name that nobody else has."""
    return f"{random.randrange(1 << 32):08x}"


def timestamp(later=0):
    return (datetime.now(timezone.utc) + timedelta(seconds=later)).strftime("%Y-%m-%dT%H:%M:%SZ")


def condition(thing, kind):
    """The condition of this type, if it is true."""
    found = thing.get("status", {}).get("conditions") or []
    return next((it for it in found if it["type"] == kind and it["status"] == "True"), None)


def new_condition(kind, **more):
    """A condition as upstream's tests write them."""
    said = {"reason": "E2E", "message": "Set from e2e test", "lastTransitionTime": timestamp()}
    return {"type": kind, "status": "True", **said, **more}


def is_ready(pod):
    return condition(pod, "Ready") and not pod["metadata"].get("deletionTimestamp")


def open_nodes():
    """The names of the nodes that take any pod."""
    nodes = api("GET", "/api/v1/nodes")["items"]
    closed = [it for it in nodes if it["spec"].get("unschedulable") or it["spec"].get("taints")]
    return [it["metadata"]["name"] for it in nodes if condition(it, "Ready") and it not in closed]


def container(*args, name="c", **more):
    """The sample: serves HTTP at PORT or 8080; `--once WORDS` prints them and ends, `--exit CODE SECONDS` ends with a code."""
    return {"name": name, "image": SAMPLE, **({"args": list(args)} if args else {}), **more}


def port(number):
    """The environment by which the sample serves at another port than its neighbours in the pod."""
    return [{"name": "PORT", "value": str(number)}]


def shell(script, **more):
    """A container that runs a script. Its image holds nothing but /bin/busybox."""
    return {"name": "c", "image": BUSYBOX, "command": ["/bin/busybox", "sh", "-c", script], **more}


def template(*args, app="x", **spec):
    """The template of a workload's pods: the sample with these arguments, unless `spec` names other containers."""
    spec = {"terminationGracePeriodSeconds": 1, "containers": [container(*args)], **spec}
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def workload(replicas=1, **more):
    """The specification of a Deployment, a ReplicaSet or a StatefulSet."""
    return {"replicas": replicas, "selector": {"matchLabels": {"app": "x"}}, "template": template(), **more}


def deployment(name, replicas):
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": workload(replicas)}


class Space:
    """A namespace that lives as long as its scenario."""

    def __enter__(self):
        self.name = f"scenario-{word()}"
        api("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})
        until("its account", lambda: not gone(self.at("serviceaccounts/default")))
        return self

    def __exit__(self, *_):
        raw("DELETE", f"/api/v1/namespaces/{self.name}")

    def at(self, *words):
        """The path of a collection, an object or a part of it: at("pods"), at("pods", "a", "log") or at("pods/a/log")."""
        path = "/".join(part for part in words if part)
        resource = path.split("/")[0].split("?")[0]
        return f"/{GROUP_OF.get(resource, 'api/v1')}/namespaces/{self.name}/{path}"

    def make(self, resource, name, spec=None, labels=None, meta=None, **more):
        meta = {"name": name, "labels": labels or {}, **(meta or {})}
        return api("POST", self.at(resource), {"metadata": meta, **({} if spec is None else {"spec": spec}), **more})

    def get(self, resource, name, part=""):
        return api("GET", self.at(resource, name, part))

    def list(self, resource, labels=""):
        return api("GET", selected(self.at(resource), labels))["items"]

    def change(self, resource, name, how, part=""):
        return change(self.at(resource, name, part), how)

    def patch(self, resource, name, body, content=MERGE, part=""):
        return api("PATCH", self.at(resource, name, part), body, content)

    def delete(self, resource, name):
        return api("DELETE", self.at(resource, name))

    def delete_all(self, resource, labels=""):
        """Deletes those with these labels, what they own too, and waits until they are gone."""
        api("DELETE", selected(self.at(resource), labels), {"propagationPolicy": "Background"})
        until("all are gone", lambda: not self.list(resource, labels))

    def events(self, reason, about):
        return [it for it in self.list("events") if it.get("reason") == reason and it["involvedObject"]["name"] == about]

    def evict(self, pod):
        """The answer to an eviction, which may be refused."""
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return raw("POST", self.at("pods", pod, "eviction"), body)

    def start(self, name, *containers, labels=None, meta=None, **spec):
        """Makes a pod, which needs no time to end."""
        spec = {"terminationGracePeriodSeconds": 0, "containers": containers or [container()], **spec}
        return self.make("pods", name, spec, labels, meta)

    def pod(self, name, *containers, **more):
        """Makes a pod and waits until it is ready."""
        self.start(name, *containers, **more)
        return self.ready_pod(name)

    def output(self, name, *containers, **more):
        """What a pod prints that runs once."""
        self.start(name, *containers, restartPolicy="Never", **more)
        until(f"pod {name} succeeds", lambda: self.get("pods", name)["status"].get("phase") == "Succeeded")
        return self.logs(name)

    def ready_pod(self, name):
        return until(f"pod {name} is ready", lambda: is_ready(pod := self.get("pods", name)) and pod, 120)

    def ready_pods(self, labels="", n=1):
        """Waits until exactly so many pods are ready."""

        def ask():
            pods = [pod for pod in self.list("pods", labels) if is_ready(pod)]
            return len(pods) == n and pods

        return until(f"{n} pods are ready", ask, 120)

    def logs(self, pod, *more):
        return kubectl("-n", self.name, "logs", pod, *more)

    def exec(self, pod, *command, container="c", check=True):
        return kubectl("-n", self.name, "exec", pod, "-c", container, "--", *command, check=check)


# ---- The runner ----


def run(function):
    """Runs one scenario and tells how it went; true unless it failed."""
    began, verdict, detail = time.monotonic(), "PASS", ""
    try:
        function()
    except Skip as why:
        verdict, detail = "SKIP", f": {why}"
    except AssertionError as error:
        frames = [it for it in traceback.extract_tb(error.__traceback__) if it.filename != __file__]
        verdict, detail = "FAIL", f"\n    {Path(frames[-1].filename).name}:{frames[-1].lineno}: {error}"
    except Exception:
        verdict, detail = "FAIL", "\n" + traceback.format_exc()
    # One write a scenario: others end at the same time.
    print(f"{verdict} {function.__name__} ({time.monotonic() - began:.0f} s){detail}\n", end="", flush=True)
    return verdict != "FAIL"


def run_all(words, at_once=4):
    """Runs the scenarios whose names contain one of the words, all without one; true if there are some and none failed."""
    chosen = [it for it in SCENARIOS if not words or any(part in it.__name__ for part in words)]
    with ThreadPoolExecutor(at_once) as pool:
        went_well = list(pool.map(run, chosen))
    print(f"{len(chosen)} scenarios, {went_well.count(False)} failed")
    return bool(chosen) and all(went_well)
