"""Boots three servers and a client, and injects faults into them. Each fault is a context manager that ends the fault on exit."""

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from testbed.cluster import CONTROL, NET, SERVERS, Cluster
from testbed.commands import LONG_TIMEOUT_S, run
from testbed.waiting import until

# The last byte of each machine's address.
NUMBERS = {"client": 2} | {name: 11 + idx for idx, name in enumerate(SERVERS)}


class Servers(Cluster):
    def __init__(self, folder: Path | str) -> None:
        super().__init__(folder, {})
        run(CONTROL, "prepare", self.folder)
        for machine in NUMBERS:
            self.power_on(machine)

    def power_on(self, machine: str) -> None:
        self.init_pids[machine] = run(CONTROL, "on", self.folder, machine, NUMBERS[machine], timeout_s=LONG_TIMEOUT_S).strip()

    def power_off(self, machine: str) -> None:
        run(CONTROL, "off", self.folder, machine, self.init_pids.pop(machine), timeout_s=LONG_TIMEOUT_S)

    def systemctl(self, machine: str, verb: str, service: str) -> None:
        self.as_root(machine, f"{self.folder}/machine.sh run sudo systemctl {verb} kontiki@{service}.service")

    def wait_until_whole(self) -> None:
        """Waits until all three nodes are ready and all three replicas are healthy."""
        ready = "kubectl --request-timeout 5s get nodes,componentstatuses"
        until("all nodes and replicas are back", lambda: len(re.findall(r" Ready|store-\S+ +Healthy", self.sh(ready, check=False))) == 6)

    @contextmanager
    def switched_off(self, machine: str) -> Iterator[None]:
        self.power_off(machine)
        yield
        self.power_on(machine)
        self.as_root(machine, "systemctl daemon-reload")
        for service in ["server", "agent"]:
            self.systemctl(machine, "restart", service)

    @contextmanager
    def dropping(self, *matches: str) -> Iterator[None]:
        """Makes the switch drop each packet that matches one of these nftables expressions."""
        rules = "".join(f"{it} drop; " for it in matches)
        table = f"table bridge fault{abs(hash(rules))}"
        run("nft", f"{table} {{ chain in {{ type filter hook forward priority 0; {rules} }}; }}")
        yield
        run("nft", f"delete {table}")

    def isolated(self, machine: str) -> AbstractContextManager[None]:
        return self.dropping(f"iifname {machine}", f"oifname {machine}")

    def cut_from_replicas(self, machine: str) -> AbstractContextManager[None]:
        return self.dropping(*(f"ip {end} {NET}.{NUMBERS[machine]} tcp dport {{ 6443, 6444 }}" for end in ["saddr", "daddr"]))

    def cut_from_pod_network(self, machine: str) -> AbstractContextManager[None]:
        return self.dropping(*(f"{link} {machine} udp dport 8472" for link in ["iifname", "oifname"]))

    def signal_agent(self, machine: str, signal: str) -> None:
        self.as_root(machine, f'kill -{signal} "$(</run/fake/kontiki@agent.service.pid)"')

    @contextmanager
    def agent_frozen(self, machine: str) -> Iterator[None]:
        self.signal_agent(machine, "STOP")
        yield
        self.signal_agent(machine, "CONT")

    @contextmanager
    def agent_killed(self, machine: str) -> Iterator[None]:
        self.signal_agent(machine, "KILL")
        yield
        self.systemctl(machine, "restart", "agent")

    @contextmanager
    def frozen(self, machine: str) -> Iterator[None]:
        """Freezes all processes of a machine, including the pods. The machine's clocks keep running."""
        cgroups = Path("/sys/fs/cgroup")
        is_v2 = (cgroups / "cgroup.controllers").exists()
        control = cgroups / (f"{machine}/cgroup.freeze" if is_v2 else f"freezer/{machine}/freezer.state")
        control.write_text("1" if is_v2 else "FROZEN")
        try:
            with self.isolated(machine):
                yield
        finally:
            control.write_text("0" if is_v2 else "THAWED")
