"""One history: two users run commands on one project at the same time. Each version is a Git commit, whose subject names it."""

import collections
import json
import random
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from observers import Visitor
from testbed.commands import LONG_TIMEOUT_S
from testbed.waiting import eventually

USERS = ["ann", "bob"]
N_STEPS_PER_USER = 2
# Longer than the lease of a project's lock.
FREEZE_S = 28
# The exit code of a command that SIGKILL has ended.
KILLED = 137


@dataclass
class Step:
    user: str
    action: str
    fault: str
    # The time before the command starts, and from then until its fault.
    pause_s: float
    fault_s: float
    version: str
    # The name of the service that has the domain. Some releases rename it.
    site: str = "web"
    code: int = 0
    output: str = ""


class History:
    def __init__(self, cluster, migrations, image, seed, is_real):
        self.cluster = cluster
        self.migrations = migrations
        self.image = image
        self.is_real = is_real
        self.namespace = f"history-{seed}"
        self.host = f"{self.namespace}.example.com"
        self.counts = collections.Counter()
        choices = random.Random(seed)
        self.steps = [
            Step(
                user=user,
                action=choices.choices(["up", "plain up", "bad up", "undo", "restart", "run"], [4, 1, 2, 3, 2, 1])[0],
                fault=choices.choices(["none", "kill", "freeze"], [6, 3, 1])[0],
                pause_s=choices.uniform(0, 4),
                fault_s=choices.uniform(0.2, 12),
                version=f"{user}-{number}",
                site=choices.choices(["web", "storefront"], [3, 1])[0],
            )
            for user in USERS
            for number in range(N_STEPS_PER_USER)
        ]

    def run(self):
        eventually(lambda: self.cluster.apply(self.namespace))
        # An `undo` needs an earlier release to go back to.
        has_undo = any(it.action == "undo" for it in self.steps)
        for version in ["first", "second"] if has_undo else ["first"]:
            eventually(lambda version=version: self.set_up(version))
        visitor = Visitor(self.host) if self.is_real else None
        try:
            with ThreadPoolExecutor(len(USERS)) as pool:
                list(pool.map(lambda user: [self.perform(it) for it in self.steps if it.user == user], USERS))
            releases = eventually(self.settled_releases, LONG_TIMEOUT_S, 1)
        finally:
            if visitor:
                visitor.stop()
        self.check_exit_codes(releases)
        assert not self.migrations.problems(self.namespace), self.migrations.problems(self.namespace)
        if visitor:
            assert not visitor.failures, visitor.failures
            self.counts["requests"] += visitor.n_requests
        self.counts.update(f"releases that {it['outcome']}" for it in releases)
        self.counts.update(f"taken over, and {it['outcome']}" for it in releases if "disappeared" in it["message"])
        self.counts["commands that waited for the lock"] += sum("Waiting, because" in it.output for it in self.steps)
        self.counts["killed commands"] += sum(it.code == KILLED for it in self.steps)
        self.counts["commands that woke up without their lock"] += sum("has taken over" in it.output for it in self.steps)
        self.cluster.sh(f"kubectl delete namespace {self.namespace} --wait=false", check=False)

    def set_up(self, version):
        """Deploys a version before the history begins. That fails if a leader dies just as the command connects."""
        step = Step("ann", "plain up", "none", 0, 0, version)
        self.perform(step)
        self.counts["repeated set-ups"] += step.code != 0
        assert step.code == 0, step.output

    def compose_file(self, step):
        app = {"image": self.image, "init": True, "stop_grace_period": "1s", "environment": {"VERSION": step.version}}
        after_migration = {"restart": "always", "depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
        web = {"command": "sh /app.sh web" + " --once" * (step.action == "bad up"), "expose": [8000], "x-domain": self.host, "deploy": {"replicas": 2}}
        services = {
            "migrate": app | {"command": "sh /app.sh migrate --once"},
            step.site: app | after_migration | web,
            "worker": app | after_migration | {"command": "sh /app.sh worker"},
        }
        return json.dumps({"name": "shop", "services": services})

    def perform(self, step):
        time.sleep(step.pause_s)
        up = "up --no-url-check"
        arguments = {
            "up": f"{up} --rollback-on-failure",
            "bad up": f"{up} --rollback-on-failure",
            "plain up": f"{up} --wait",
            "undo": "undo",
            "restart": "-p shop restart",
            "run": "run --detach worker sh /app.sh task --once",
        }[step.action]
        fault = {
            "none": "",
            "kill": f"sleep {step.fault_s}; kill -KILL $! 2>/dev/null",
            "freeze": f"sleep {step.fault_s}; kill -STOP $! 2>/dev/null && sleep {FREEZE_S} && kill -CONT $!",
        }[step.fault]
        script = f"""
            export KUBECONFIG=~/{step.user}.kubeconfig
            mkdir -p {self.namespace}/{step.version} && cd {self.namespace}/{step.version} && cat >compose.yaml || exit
            git init --quiet 2>/dev/null; git remote add origin https://git.example.com/shop
            git add .; git -c user.name={step.user} -c user.email=none commit --quiet -m {step.version}
            kontiki compose -n {self.namespace} {arguments} &
            {fault}
            wait $!
        """
        command = [*self.cluster.user_prefix("client"), "bash", "-c", script]
        result = subprocess.run(command, input=self.compose_file(step), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        step.code = result.returncode
        step.output = result.stdout

    def settled_releases(self):
        """Returns the releases if none is running, and if all pods are those of the current one."""
        releases = json.loads(self.cluster.sh(f"kontiki releases -n {self.namespace} --json"))
        assert all(it["outcome"] != "Running" for it in releases), releases
        current = next(it for it in releases if it["outcome"] != "RolledBack")
        pods = json.loads(self.cluster.sh(f"kubectl get pods -n {self.namespace} -l pod-template-hash -o json"))["items"]
        versions = [it["value"] for pod in pods for it in pod["spec"]["containers"][0]["env"] if it["name"] == "VERSION"]
        assert versions == [current["commit"]["subject"]] * 3, (versions, releases)
        return releases

    def check_exit_codes(self, releases):
        assert all(it["outcome"] != "Failed" for it in releases), releases
        succeeded = [it for it in releases if it["outcome"] == "Succeeded"]
        for step in self.steps:
            is_deployed = any(it["command"] == "compose up" and it["commit"]["subject"] == step.version for it in succeeded)
            assert not (is_deployed and step.action == "bad up"), step
            if step.code == KILLED:
                continue
            if step.action.endswith("up"):
                assert (step.code == 0) == is_deployed, step
            elif step.action == "undo" and step.code == 0:
                made = re.search(r"Release (\d+) has brought back release (\d+)", step.output)
                assert made and any((it["number"], it.get("restores")) == (int(made[1]), int(made[2])) for it in succeeded), step
            self.counts[f"`{step.action}` that exited with {step.code}"] += 1
        for user in USERS:
            codes = [it.code for it in self.steps if it.user == user and it.action == "undo"]
            n_recorded = sum(it["command"] == "compose undo" and it["author"].endswith(user) for it in succeeded)
            assert codes.count(0) <= n_recorded <= codes.count(0) + codes.count(KILLED), (user, releases)

    def transcript(self):
        return "\n".join(f"--- {it.version}: {it.action}, fault {it.fault} at {it.fault_s:.1f} s, exit code {it.code}\n{it.output}" for it in self.steps)
