"""Three installed servers and a client, and what can happen to them."""

import re
from contextlib import contextmanager
from pathlib import Path

from cluster import NET, SERVERS, Cluster, run, until

NUMBERS = {"client": 2} | {name: 11 + idx for idx, name in enumerate(SERVERS)}


class Servers(Cluster):
    def __init__(self, folder):
        super().__init__(folder, {})
        self.power("prepare")
        for machine in NUMBERS:
            self.init_pids[machine] = self.power("on", machine, NUMBERS[machine])

    def power(self, *words):
        return run([Path(__file__).with_name("power.sh"), self.folder, *map(str, words)]).strip()

    def systemctl(self, machine, verb, service):
        self.as_root(machine, f"{self.folder}/machine.sh run sudo systemctl {verb} kontiki@{service}.service")

    def wait_until_whole(self):
        ready = "kubectl --request-timeout 5s get nodes,componentstatuses"
        until("all nodes and replicas are back", lambda: len(re.findall(r" Ready|store-\S+ +Healthy", self.sh(ready, check=False))) == 6)

    @contextmanager
    def switched_off(self, machine):
        self.power("off", machine, self.init_pids.pop(machine))
        yield
        self.init_pids[machine] = self.power("on", machine, NUMBERS[machine])
        self.as_root(machine, "systemctl daemon-reload")
        for service in ["server", "agent"]:
            self.systemctl(machine, "restart", service)

    @contextmanager
    def dropping(self, *matches):
        rules = "".join(f"{it} drop; " for it in matches)
        run(["nft", f"table bridge fault {{ chain in {{ type filter hook forward priority 0; {rules} }}; }}"])
        yield
        run(["nft", "delete table bridge fault"])

    def isolated(self, machine):
        return self.dropping(f"iifname {machine}", f"oifname {machine}")

    def cut_from_replicas(self, machine):
        return self.dropping(*(f"ip {end} {NET}.{NUMBERS[machine]} tcp dport {{ 6443, 6444 }}" for end in ["saddr", "daddr"]))

    def cut_from_pod_network(self, machine):
        return self.dropping(*(f"{link} {machine} udp dport 8472" for link in ["iifname", "oifname"]))

    def signal_agent(self, machine, signal):
        self.as_root(machine, f'kill -{signal} "$(</run/fake/kontiki@agent.service.pid)"')

    @contextmanager
    def agent_frozen(self, machine):
        self.signal_agent(machine, "STOP")
        yield
        self.signal_agent(machine, "CONT")

    @contextmanager
    def agent_killed(self, machine):
        self.signal_agent(machine, "KILL")
        yield
        self.systemctl(machine, "restart", "agent")

    @contextmanager
    def frozen(self, machine):
        """Freezes all processes of a machine, also those of its pods. Its clocks keep running."""
        cgroups = Path("/sys/fs/cgroup")
        is_v2 = (cgroups / "cgroup.controllers").exists()
        control = cgroups / (f"{machine}/cgroup.freeze" if is_v2 else f"freezer/{machine}/freezer.state")
        control.write_text("1" if is_v2 else "FROZEN")
        try:
            with self.isolated(machine):
                yield
        finally:
            control.write_text("0" if is_v2 else "THAWED")
