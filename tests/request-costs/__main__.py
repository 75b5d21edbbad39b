"""Compares the CPU time of common requests on a local Kontiki cluster and on kube-apiserver with etcd. Both clusters must be new.
Without a kubeconfig of kube-apiserver, only Kontiki is measured.

The clusters take turns, so that a change in the machine's speed affects both. A figure is the CPU time of all servers of a cluster, less
what they use while they are idle. Kontiki's figures include its controllers.
"""

import argparse
import itertools
import statistics
import sys
import time
import tomllib
from pathlib import Path

import operations
from client import Kubeconfig, RequestError
from operations import Operation

IDLE_SAMPLES = 5
IDLE_SAMPLE_S = 0.3
# The servers get this long to finish the work that follows the last response.
SETTLE_S = 0.1


def cpu_seconds(pid: int) -> float:
    """Reads the CPU clock of a process, as clock_getcpuclockid(3) names it. /proc only counts in steps of 10 ms."""
    return time.clock_gettime((~pid << 3) | 2)


class Cluster:
    def __init__(self, kubeconfig: Kubeconfig, servers: list[str], pids: list[int]) -> None:
        self.pids = pids
        self.admin = kubeconfig.client(servers)
        operations.create_objects(self.admin)
        self.operator = kubeconfig.client(servers, operations.operator_token(self.admin))
        self.operations = operations.all_operations(self.admin)
        self.serials = itertools.count(1)
        self.idle_share = 0.0

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.pids))

    def measure_idle_share(self) -> float:
        """The share of a core. It is the second lowest sample, because some include work that earlier requests have left."""
        samples = []
        for _ in range(IDLE_SAMPLES):
            before = self.cpu_seconds()
            time.sleep(IDLE_SAMPLE_S)
            samples.append((self.cpu_seconds() - before) / IDLE_SAMPLE_S)
        return sorted(samples)[1]

    def cost_ms(self, operation: Operation) -> float:
        """Runs one round, and returns the CPU time of one request."""
        client = self.operator if operation.uses_token else self.admin
        requests = [operation.request(next(self.serials)) for _ in range(operation.count)]
        started = time.monotonic()
        before = self.cpu_seconds()
        client.send_all(requests, operation.n_connections, operation.pause_s)
        time.sleep(SETTLE_S)
        used = self.cpu_seconds() - before
        idle = self.idle_share * (time.monotonic() - started)
        # An estimate that leaves nothing for the requests is wrong, and must not make them look free.
        if idle < used:
            used -= idle
        return 1000 * used / operation.count

    def warm_up(self, operation: Operation) -> None:
        """Replaces the connections, which a server may have closed as idle, runs a round that is not counted, and measures the idle usage."""
        self.admin.disconnect()
        self.operator.disconnect()
        self.cost_ms(operation)
        self.idle_share = self.measure_idle_share()


def local_cluster(data_dir: Path) -> Cluster:
    """The replicas of `kontiki start`. The requests are spread over all of them."""
    servers = []
    pids = []
    for pid_file in sorted(data_dir.glob("run/server-*.pid")):
        config = tomllib.loads((data_dir / "config" / f"{pid_file.stem}.toml").read_text())
        servers.append(config["listen"])
        pids.append(int(pid_file.read_text()))
    if not pids:
        sys.exit(f"no replica of a local cluster runs in {data_dir}. Start one with `kontiki start --nodes 0 --data-dir {data_dir}`.")
    return Cluster(Kubeconfig(data_dir / "kubeconfig"), servers, pids)


def compare(kontiki: Cluster, kubernetes: Cluster, n_rounds: int, name_filter: str) -> None:
    ratios = {}
    print(f"{'ms of CPU time in all servers':38} {'Kontiki':>9} {'Kubernetes':>11}  ratio (range)")
    for ours, theirs in zip(kontiki.operations, kubernetes.operations, strict=True):
        if name_filter not in ours.name:
            continue
        kontiki.warm_up(ours)
        kubernetes.warm_up(theirs)
        rounds = [(kontiki.cost_ms(ours), kubernetes.cost_ms(theirs)) for _ in range(n_rounds)]
        our_ms, their_ms = map(statistics.median, zip(*rounds, strict=True))
        each = [their_cost / our_cost for our_cost, their_cost in rounds]
        ratios[ours.name] = statistics.median(each)
        print(f"{ours.name:38} {our_ms:9.3f} {their_ms:11.3f}  {ratios[ours.name]:5.1f} ({min(each):.1f} to {max(each):.1f})")
    worst = min(ratios, key=lambda name: ratios[name])
    print(f"worst ratio: {ratios[worst]:.1f} ({worst})")
    print(f"median ratio: {statistics.median(ratios.values()):.1f}")


def measure_alone(kontiki: Cluster, n_rounds: int, name_filter: str) -> None:
    print("ms of CPU time in all servers")
    for operation in kontiki.operations:
        if name_filter in operation.name:
            kontiki.warm_up(operation)
            cost_ms = statistics.median(kontiki.cost_ms(operation) for _ in range(n_rounds))
            print(f"{operation.name:38} {cost_ms:9.3f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data-dir", type=Path, required=True, help="the directory of the local Kontiki cluster")
    parser.add_argument("--kubeconfig", type=Path, help="the kubeconfig of kube-apiserver")
    parser.add_argument("--pids", type=int, nargs="+", help="the processes of kube-apiserver and etcd")
    parser.add_argument("--rounds", type=int, default=7, help="the turns of each cluster for each request (default: 7)")
    parser.add_argument("--only", default="", metavar="TEXT", help="measure only the requests whose names contain this text")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    if (args.kubeconfig is None) != (args.pids is None):
        parser.error("--kubeconfig and --pids must be given together")
    try:
        kontiki = local_cluster(args.data_dir)
        if not any(args.only in operation.name for operation in kontiki.operations):
            sys.exit(f"no request has {args.only!r} in its name")
        if args.kubeconfig is None:
            measure_alone(kontiki, args.rounds, args.only)
            return
        kubeconfig = Kubeconfig(args.kubeconfig)
        kubernetes = Cluster(kubeconfig, [kubeconfig.server], args.pids)
        compare(kontiki, kubernetes, args.rounds, args.only)
    except RequestError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
