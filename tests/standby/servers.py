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
            self.power_on(machine)

    def power(self, *words):
        return run([Path(__file__).with_name("power.sh"), self.folder, *map(str, words)]).strip()

    def power_on(self, machine):
        self.init_pids[machine] = self.power("on", machine, NUMBERS[machine])

    def power_off(self, machine):
        self.power("off", machine, self.init_pids.pop(machine))

    def systemctl(self, machine, verb, service):
        self.as_root(machine, f"{self.folder}/machine.sh run sudo systemctl {verb} kontiki@{service}.service")

    def wait_until_whole(self):
        ready = "kubectl --request-timeout 5s get nodes,componentstatuses"
        until("all nodes and replicas are back", lambda: len(re.findall(r" Ready|store-\S+ +Healthy", self.sh(ready, check=False))) == 6)

    @contextmanager
    def switched_off(self, machine):
        self.power_off(machine)
        yield
        self.power_on(machine)
        self.as_root(machine, "systemctl daemon-reload")
        for service in ["server", "agent"]:
            self.systemctl(machine, "restart", service)

    @contextmanager
    def dropping(self, *matches):
        rules = "".join(f"{it} drop; " for it in matches)
        table = f"table bridge fault{abs(hash(rules))}"
        run(["nft", f"{table} {{ chain in {{ type filter hook forward priority 0; {rules} }}; }}"])
        yield
        run(["nft", f"delete {table}"])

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
