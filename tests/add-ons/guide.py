"""Follows docs/guides/postgresql.md, and cuts the power of the primary's machine where the page tells the reader to."""

import json
import shlex
import subprocess
import sys

from clusters import Machines
from installation import eventually
from table import AddOn

AFTER_POWER_CUT = "Count the rows"
AFTER_POWER_RETURNS = "Bring the machine back"
ROWS_PER_PRIMARY = 50


def follow(cluster: Machines, add_on: AddOn, *flags: str) -> None:
    enter = shlex.join(cluster.user_prefix("client"))
    manifest = ["--replace", add_on.manifest_urls[0], str(cluster.folder / add_on.file_names[0])]
    reader = [sys.executable, "-B", "-u", "tests/tutorial", add_on.guide, "--machine", "client", enter]
    subprocess.run([*reader, *manifest, *flags], check=True)


def primary(cluster: Machines) -> dict:
    name = cluster.sh("kubectl get cluster db --output jsonpath={.status.currentPrimary}")
    return json.loads(cluster.sh(f"kubectl get pod {name} --output json"))


def wait_for_writes(cluster: Machines) -> None:
    def count() -> int:
        return sum(line.isdigit() for line in cluster.sh("kubectl logs writer").splitlines())

    target = eventually(count) + ROWS_PER_PRIMARY

    def has_written() -> None:
        assert count() >= target, f"the writer has confirmed fewer than {target} rows"

    eventually(has_written)


def cut_power_under_writes(cluster: Machines, add_on: AddOn) -> None:
    follow(cluster, add_on, "--until", AFTER_POWER_CUT)
    old = primary(cluster)
    wait_for_writes(cluster)
    with cluster.switched_off(old["spec"]["nodeName"]):
        print(f"cut the power of {old['spec']['nodeName']}")

        def has_new_primary() -> None:
            assert primary(cluster)["metadata"]["name"] != old["metadata"]["name"], "no standby has been promoted"

        eventually(has_new_primary)
        wait_for_writes(cluster)
        follow(cluster, add_on, "--from", AFTER_POWER_CUT, "--until", AFTER_POWER_RETURNS)
    follow(cluster, add_on, "--from", AFTER_POWER_RETURNS)


def follow_guide(cluster: Machines, add_on: AddOn) -> bool:
    try:
        cut_power_under_writes(cluster, add_on)
    except (AssertionError, subprocess.CalledProcessError) as error:
        print(f"{add_on.guide} FAILED: {error}\n{cluster.sh('kubectl get pods,events | tail -n 40', check=False)}")
        return False
    print(f"{add_on.guide} passed")
    return True
