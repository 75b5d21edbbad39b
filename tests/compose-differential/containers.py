"""What running containers see. Both tools use the same Docker Engine, so the test looks inside without their help."""

import json
import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from testbed.commands import run

MARK_PREFIX = "marked-after-"
# The scripts print a line `KEY=VALUE` for each fact. Unless the file sets a host name, both tools make one up.
IDENTITY_SCRIPT = """
echo "user=$(id -u):$(id -g), groups $(id -G | tr ' ' '\\n' | sort -nu | xargs), in $(pwd)"
env | sed '/^HOSTNAME=/d; s/^/$/'
"""
PROBE_FUNCTIONS = """
# Unlike nslookup, ping resolves as other programs do. With a name, nc would not tell a slow resolver from a dropped connection.
by_name() {
    address=$(ping -4 -c 1 -W 1 "$2" 2>/dev/null | sed -n '1s/^PING [^(]*(\\([0-9.]*\\)).*/\\1/p')
    if [ -z "$address" ]; then echo "$1=does not resolve"; else by_address "$1" "$3" "$address"; fi
}
by_address() {
    key=$1 port=$2
    shift 2
    for address; do nc -w 1 "$address" "$port" -e true 2>/dev/null && echo "$key=connects" && return; done
    echo "$key=does not connect"
}
"""


@dataclass(frozen=True)
class Container:
    service: str
    id: str
    started_at: str
    pid: int
    addresses: frozenset[str]

    def path(self, folder: str) -> Path:
        return Path(f"/proc/{self.pid}/root{folder}")

    def mark(self, folder: str, step: str) -> None:
        (self.path(folder) / f"{MARK_PREFIX}{step}").touch()

    def marks(self, folder: str) -> str:
        steps = (file.name.removeprefix(MARK_PREFIX) for file in self.path(folder).glob(f"{MARK_PREFIX}*"))
        return ", ".join(sorted(steps)) or "none"

    def look_around(self, names: dict[str, int], addresses: dict[str, tuple[int, set[str]]]) -> dict[str, str]:
        """The user and the environment, and the result of connecting to each name and to each peer's addresses."""
        # The probes run at once, because each dropped connection takes a second.
        probes = [f"by_name 'name {name}' {name} {port} &" for name, port in names.items()]
        probes += [f"by_address 'address of {peer}' {port} {' '.join(own)} &" for peer, (port, own) in addresses.items()]
        # This takes much less CPU time than `docker exec`.
        enter = ("nsenter", "--target", self.pid, "--mount", "--net", "--pid", "--uts")
        output = identity(self.id) + run(*enter, "/bin/sh", "-c", "\n".join([PROBE_FUNCTIONS, *probes, "wait"]))
        return dict(line.split("=", 1) for line in output.splitlines())


@cache
def identity(container_id: str) -> str:
    return run("docker", "exec", container_id, "sh", "-c", IDENTITY_SCRIPT)


def running(project_filter: str, service_label: str) -> list[Container]:
    """Raises `Failure` or `OSError` if a container ends meanwhile."""
    ids = run("docker", "ps", "--quiet", "--filter", f"label={project_filter}", "--filter", "status=running").split()
    containers = []
    for found in json.loads(run("docker", "inspect", *ids)) if ids else []:
        labels, state = found["Config"]["Labels"], found["State"]
        if labels.get("io.kubernetes.docker.type") == "podsandbox":
            continue
        local = re.findall(r"([\d.]+)\n +/32 host LOCAL", Path(f"/proc/{state['Pid']}/net/fib_trie").read_text())
        addresses = frozenset(address for address in local if not address.startswith("127."))
        containers.append(Container(labels[service_label], found["Id"], state["StartedAt"], state["Pid"], addresses))
    return containers
