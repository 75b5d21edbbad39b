"""Starts Docker Engine and a cluster of `kontiki up` directly in the namespaces of `run_in_namespaces` (scripts/lib/namespaces.sh).

In these namespaces, /run, /var/lib and /var/log are private and start empty, so the engine can use its default paths. All processes end
with the namespaces.
"""

import os
import shutil
import subprocess
from pathlib import Path

from testbed.commands import run
from testbed.waiting import retry_until

WORK = Path("/var/lib/differential")
LOGS = Path("/var/log/differential")
CLUSTER = WORK / "cluster"


def prepare() -> None:
    """Creates the directories, and removes the caller's settings for Docker, kubectl and proxies from the environment."""
    WORK.mkdir()
    LOGS.mkdir()
    for variable in list(os.environ):
        if variable.startswith(("DOCKER_", "COMPOSE_", "SUDO_")) or variable.lower().endswith("_proxy"):
            del os.environ[variable]
    os.environ.update(HOME=str(WORK), KUBECONFIG=str(WORK / "unused-kubeconfig"))


def start_process(name: str, *command: object) -> subprocess.Popen[bytes]:
    """Runs a command in the background, with its output in LOGS/NAME.log."""
    with (LOGS / f"{name}.log").open("wb") as log:
        return subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def start_engine(*flags: str) -> None:
    # An empty file keeps the engine from reading the settings in /etc/docker.
    config = WORK / "docker.json"
    config.write_text("{}")
    start_process("dockerd", "dockerd", "--config-file", config, *flags)
    retry_until("Docker Engine answers", lambda: run("docker", "version"))


def start_cluster(*flags: object) -> None:
    """Starts one replica and one node, and points KUBECONFIG to the new cluster."""
    run(os.environ["KONTIKI"], "up", "--detach", "--servers=1", "--data-dir", CLUSTER, *flags)
    os.environ["KUBECONFIG"] = str(CLUSTER / "kubeconfig")


def copy_logs(destination: Path) -> None:
    for directory in (LOGS, CLUSTER / "logs"):
        if directory.exists():
            shutil.copytree(directory, destination, dirs_exist_ok=True)
