"""Joins a stock kubelet to a cluster, gives it the same pods as the agent, and fails if they differ in a way that known.yaml does not list.

Each pod is compared once it has reached its state, and again after its deletion.
"""

import argparse
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import access
import cluster
import costs
import csi
import specs
from cluster import NODES
from observe import observe
from testbed.commands import Failure
from testbed.local import copy_logs
from verdicts import Score

HERE = Path(__file__).parent
# The requests of this many pods fit on a node with two cores.
CONCURRENT_PODS = 8


def compare(options: argparse.Namespace, cases: list[specs.Case | csi.Case]) -> bool:
    api = cluster.start_kontiki(options.runtime)
    if options.skip_access:
        settings = {"metadata": {"name": "kontiki-settings"}, "data": {"node-monitor-grace-period": "1h"}}
        api.send("POST", "namespaces/kube-system/configmaps", settings)
    for node in NODES:
        specs.create_namespace(api, node)
    enter_kubelet = cluster.join_kubelet(api)
    if options.costs:
        costs.report(api)
        return True
    if not options.skip_access and not access.check(api):
        return False
    csi.start_drivers(enter_kubelet)
    score = Score(HERE / "known.yaml", options.runtime)
    with ThreadPoolExecutor(CONCURRENT_PODS) as kubelet, ThreadPoolExecutor(CONCURRENT_PODS) as agent:
        pools = list(zip((kubelet, agent), NODES, strict=True))
        runs = [[pool.submit(csi.observe if case in csi.CASES else observe, api, case, node) for pool, node in pools] for case in cases]
        for case, (on_kubelet, on_agent) in zip(cases, runs, strict=True):
            score.add(case.name, on_kubelet.result(), on_agent.result())
    return score.report(is_complete=not options.filter, verbose=options.verbose)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/checks/differential-kubelet", description=__doc__)
    parser.add_argument("filter", nargs="?", default="", help="only pods whose names match this regular expression")
    parser.add_argument("--runtime", choices=("docker", "builtin"), default="docker", help="the agent's container runtime")
    parser.add_argument("--skip-access", action="store_true", help="do not check the kubelet's readiness, logs, exec and metrics")
    parser.add_argument("--costs", action="store_true", help="measure the time, CPU and memory of pods on both nodes instead")
    parser.add_argument("--logs", type=Path, metavar="FOLDER", help="copy the logs of the cluster, the kubelet and the runtimes there")
    parser.add_argument("--verbose", action="store_true", help="also print the known differences, and those that resemble others")
    options = parser.parse_args()
    cases = [*csi.CASES, *(case for name in ("pods", "updates", "charts") for case in specs.read(HERE / f"{name}.yaml"))]
    cases = [case for case in cases if re.search(options.filter, case.name)]
    if not cases:
        parser.error("no pod has such a name")
    try:
        return 0 if compare(options, cases) else 1
    except Failure as error:
        print(f"FAILED {error}\n--logs FOLDER keeps the logs", file=sys.stderr)
        return 1
    finally:
        if options.logs:
            copy_logs(options.logs)


if __name__ == "__main__":
    sys.exit(main())
