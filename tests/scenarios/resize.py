"""Resources of running pods: changed in place, and compared with the limits of the containers' cgroups."""

import json
import re

from support import STRATEGIC, Space, condition, container, port, same, scenario, shell, until


def idle(resources, name="c"):
    """A container in which `cgroup_value` can run."""
    return shell("exec /bin/busybox sleep 3600", name=name, resources=resources)


def cgroup_value(space, name, v2_file, v1_file):
    """The first word in a file of a container's cgroup. Only one of the two files exists."""
    paths = (f"/sys/fs/cgroup/{it}" for it in (v2_file, v1_file))
    return space.exec("p", "/bin/busybox", "cat", *paths, container=name, check=False).strip().partition(" ")[0]


def resize(space, wanted):
    """Asks for other resources of the containers of pod `p`."""
    containers = [{"name": name, "resources": resources} for name, resources in wanted.items()]
    space.patch("pods", "p", {"spec": {"containers": containers}}, STRATEGIC, "resize")


def has_resources(space, wanted):
    """Waits until the status of pod `p` tells these resources; then the cgroups must have them, without a restart."""

    def told():
        status = space.get("pods", "p")["status"]
        is_pending = any(it["type"].startswith("PodResize") for it in status["conditions"])
        found = {it["name"]: it["resources"] for it in status["containerStatuses"]}
        return not is_pending and found == wanted and status["containerStatuses"]

    for status in until(f"the resources are {wanted}", told):
        name = status["name"]
        limits = wanted[name].get("limits", {})
        if "cpu" in limits:
            # In microseconds of 100 milliseconds; the kernel takes no less than one millisecond.
            quota = max(int(limits["cpu"].removesuffix("m")) * 100, 1000)
            same(cgroup_value(space, name, "cpu.max", "cpu/cpu.cfs_quota_us"), str(quota), "quota")
        if "memory" in limits:
            n_bytes = int(limits["memory"].removesuffix("Mi")) << 20
            same(cgroup_value(space, name, "memory.max", "memory/memory.limit_in_bytes"), str(n_bytes), "memory")
        same(status["restartCount"], 0, "restarts")


@scenario
def resize_of_five_containers():
    """Upstream's "6 containers - various operations performed (including adding limits and requests)", with five."""
    with Space() as space:
        begin = {
            "c1": {"requests": {"cpu": "20m"}},
            "c2": {"requests": {"memory": "20Mi"}},
            "c3": {"requests": {"cpu": "20m", "memory": "20Mi"}},
            "c4": {"requests": {"cpu": "20m"}},
            "c5": {"requests": {"memory": "20Mi"}},
        }
        end = {
            "c1": {"requests": {"cpu": "25m"}, "limits": {"cpu": "35m"}},
            "c2": {"requests": {"memory": "15Mi"}, "limits": {"memory": "35Mi"}},
            "c3": {"requests": {"cpu": "20m", "memory": "15Mi"}},
            "c4": {"requests": {"cpu": "15m", "memory": "20Mi"}},
            "c5": {"requests": {"cpu": "20m", "memory": "25Mi"}},
        }
        space.pod("p", *(idle(resources, name) for name, resources in begin.items()))
        has_resources(space, begin)
        resize(space, end)
        has_resources(space, end)


@scenario
def resize_with_equivalents_and_back():
    """Upstream's "resize with equivalents": shares below the kernel's least are told as they were asked for."""
    with Space() as space:
        much = {"c": {"requests": {"cpu": "2m"}, "limits": {"cpu": "10m"}}}
        little = {"c": {"requests": {"cpu": "1m"}, "limits": {"cpu": "5m"}}}
        space.pod("p", idle(much["c"]))
        for wanted in (little, much):
            resize(space, wanted)
            has_resources(space, wanted)


@scenario
def resize_by_replacing():
    """Upstream's "resize pod via the replace endpoint": the part answers the same as the pod itself."""
    with Space() as space:
        space.pod("p", container(resources={"requests": {"cpu": "20m", "memory": "20Mi"}}))
        wanted = {"requests": {"cpu": "25m", "memory": "25Mi"}}
        got = space.change("pods", "p", lambda it: it["spec"]["containers"][0].update(resources=wanted), "resize")
        same(got["metadata"]["generation"], 2, "generation")
        has_resources(space, {"c": wanted})
        until("both parts are the same", lambda: space.get("pods", "p") == space.get("pods", "p", "resize"))
        # A client of the binary form knows whole seconds only, and upstream's test compares the two forms.
        times = re.findall(r'"[a-zA-Z]*(?:Time|Timestamp|At|time)": "([^"]*)"', json.dumps(space.get("pods", "p")))
        assert times and all(re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ", it) for it in times), times


@scenario
def memory_in_use_is_not_taken():
    """A limit below what a container uses is refused, and the pod says so."""
    with Space() as space:
        have, less = ({"c": {"requests": {"memory": it}, "limits": {"memory": it}}} for it in ("40Mi", "10Mi"))
        script = "/bin/busybox dd if=/dev/zero of=/dev/shm/x bs=1M count=20; echo full; exec /bin/busybox sleep 3600"
        space.pod("p", shell(script, resources=have["c"]))
        until("the memory is in use", lambda: "full" in space.logs("p"))
        resize(space, less)

        def refused():
            why = condition(space.get("pods", "p"), "PodResizeInProgress") or {}
            return why.get("reason") == "Error" and re.search(r"memory limit \(\d+\) below current usage", why["message"])

        until("the pod says that it does not fit", refused)
        same(space.get("pods", "p")["status"]["containerStatuses"][0]["resources"], have["c"], "resources meanwhile")
        resize(space, have)
        has_resources(space, have)


@scenario
def resources_of_the_pod_as_a_whole():
    """Upstream's "should support pod-level resource limits and requests specification"."""
    with Space() as space:
        whole = {it: {"cpu": "100m", "memory": "100Mi"} for it in ("requests", "limits")}
        pod = space.pod("p", container(), container(name="d", env=port(8081)), resources=whole)
        same((pod["spec"]["resources"], pod["status"]["qosClass"]), (whole, "Guaranteed"), "resources and class")
