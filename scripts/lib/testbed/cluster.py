"""Installs Kontiki on the machines of scripts/lib/machines.sh, as the manual describes, and runs commands on these machines."""

import json
import re
from pathlib import Path
from typing import Any

from testbed.commands import LONG_TIMEOUT_S, run

# The network of the switch, as in machines.sh.
NET = "192.0.2"
SERVERS = ["server-1", "server-2", "server-3"]
WORKERS = ["worker-1", "worker-2"]
# The command-line interface of machines.sh.
CONTROL = Path(__file__).parents[1] / "machines/control.sh"


class Cluster:
    def __init__(self, folder: Path | str, init_pids: dict[str, str]) -> None:
        """`init_pids` has the PID of the first process of each running machine, by the name of the machine."""
        self.folder = Path(folder)
        self.init_pids = init_pids

    def path(self, machine: str, path: str) -> Path:
        """Translates a path on a machine into a path that this process can open."""
        return Path(f"/proc/{self.init_pids[machine]}/root{path}")

    def as_root(self, machine: str, script: str, check: bool = True) -> str:
        return run("nsenter", "--target", self.init_pids[machine], "--all", "bash", "-ec", script, check=check, timeout_s=LONG_TIMEOUT_S)

    def user_prefix(self, machine: str) -> list[str]:
        """Returns the command that runs a program as the user of a machine."""
        return ["nsenter", "--target", self.init_pids[machine], "--all", f"{self.folder}/machine.sh", "run"]

    def sh(self, script: str, stdin: str | None = None, machine: str = "client", check: bool = True) -> str:
        """Runs a script as the user. The default machine is the client, which is not part of the cluster."""
        return run(*self.user_prefix(machine), "bash", "-ec", script, stdin=stdin, check=check, timeout_s=LONG_TIMEOUT_S)

    def apply(self, namespace: str, *objects: dict[str, Any]) -> None:
        """Creates the namespace, and applies the objects in it."""
        items = [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}, *objects]
        self.sh(f"kubectl apply -n {namespace} -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def leader(self) -> str:
        members = json.loads(self.sh("kontiki member list --json"))
        return next(it["name"] for it in members if it["leader"])

    def findings(self) -> list[dict[str, Any]]:
        return json.loads(self.sh("kubectl get --raw /findings"))["findings"]

    def join(self, machine: str, role: str, flags: str, administrator: str) -> None:
        """Creates a token on the machine `administrator`, and runs the printed command on the new machine."""
        printed = self.sh(f"kontiki token create --role {role}", machine=administrator)
        command = re.search("echo .*kontiki install .*", printed)
        assert command, "`kontiki token create` printed no command for joining"
        self.sh(f"{command[0]} {flags}", machine=machine)

    def install_machines(self, settings: str, server_config: str = "") -> None:
        """Installs a cluster with a virtual IP and backups.

        `settings` has further arguments for `kontiki config set`, and `server_config` further lines for the servers' configuration file.
        """
        first = SERVERS[0]
        for machine in self.init_pids:
            self.sh(f"sudo sh install.sh {self.folder}/release", machine=machine)
        for machine in SERVERS:
            self.sh("cat >server.toml", f'virtual-ip = "{NET}.9"\n{server_config}', machine=machine)
        self.sh("sudo kontiki install server --config server.toml", machine=first)
        for role, machines, flags in [("server", SERVERS[1:], "--config server.toml"), ("node", sorted(self.init_pids.keys() & WORKERS), "")]:
            for machine in machines:
                self.join(machine, role, flags, first)
        self.sh("mkdir .kube; cat >.kube/config", self.sh("kubectl config view --raw --flatten", machine=first))
        self.sh("age-keygen -o backup.key")
        self.sh(f"kontiki config set backup.to=/mnt/backups backup.recipients=$(age-keygen -y backup.key) backup.volumes=true {settings}")

    def print_server_logs(self, n_lines: int) -> None:
        for machine in sorted(self.init_pids.keys() & SERVERS):
            print(machine, self.as_root(machine, f"tail -n {n_lines} /run/fake/*.log", check=False))
