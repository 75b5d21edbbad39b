"""Installs a cluster, and runs histories on it while leaders are killed. scripts/checks/releases describes the arguments."""

import argparse
import collections
import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor

from history import USERS, History
from observers import Migrations
from testbed.cluster import SERVERS
from testbed.servers import Servers
from testbed.waiting import until

# The time between two deaths of a leader.
MIN_CALM_S = 30
MAX_CALM_S = 90
STATUSES = "kubectl --request-timeout 5s get componentstatuses"


def add_users(cluster):
    for user in USERS:
        cluster.sh(f"""
            kubectl create serviceaccount {user}
            kubectl create clusterrolebinding {user} --clusterrole edit --serviceaccount default:{user}
            cp .kube/config {user}.kubeconfig
            token=$(kubectl create token {user} --duration 12h)
            export KUBECONFIG={user}.kubeconfig
            kubectl config set-credentials {user} --token "$token"
            kubectl config set-context --current --user {user}
        """)


def kill_leaders(cluster, seed, stop, counts):
    choices = random.Random(seed)
    while not stop.wait(choices.uniform(MIN_CALM_S, MAX_CALM_S)):
        leader = cluster.leader()
        cluster.as_root(leader, 'kill -KILL "$(</run/fake/kontiki@server.service.pid)"')
        counts["killed leaders"] += 1
        until("another replica leads", lambda old=leader: has_other_leader(cluster, old))
        cluster.systemctl(leader, "restart", "server")
        until("all replicas are back", lambda: len(re.findall(r"store-\S+ +Healthy", cluster.sh(STATUSES, check=False))) == len(SERVERS))


def has_other_leader(cluster, old):
    try:
        return cluster.leader() != old
    except (AssertionError, StopIteration):
        return False


def run_histories(cluster, migrations, image, seeds, is_real, n_parallel):
    """Returns the number of histories that have failed."""

    def run(seed):
        history = History(cluster, migrations, image, seed, is_real)
        try:
            history.run()
        except AssertionError as error:
            print(f"history {seed} FAILED: {error}\n{history.transcript()}")
            history.counts["failed histories"] += 1
        print(f"history {seed} is done")
        return history.counts

    counts = collections.Counter()
    stop = threading.Event()
    with ThreadPoolExecutor(1) as killer, ThreadPoolExecutor(n_parallel) as pool:
        killing = killer.submit(kill_leaders, cluster, seeds.start, stop, counts)
        try:
            results = list(pool.map(run, seeds))
        finally:
            stop.set()
        killing.result()
    counts = sum(results, counts)
    print(f"\n{len(seeds)} {'real' if is_real else 'simulated'} histories:", *(f"  {name}: {n}" for name, n in sorted(counts.items())), sep="\n")
    return counts["failed histories"]


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--folder", required=True)
    parser.add_argument("--image", required=True)
    parser.add_argument("--simulated", type=int, default=200)
    parser.add_argument("--real", type=int, default=20)
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--parallel", type=int, help="how many histories run at once [default: 20 simulated or 4 real ones]")
    args = parser.parse_args()

    cluster = Servers(args.folder)
    cluster.install_machines("certificate-issuer=local")
    cluster.sh(f"kontiki image load {args.folder}/image.tar")
    add_users(cluster)
    migrations = Migrations(cluster)
    n_failed = 0
    if args.real:
        seeds = range(args.first_seed, args.first_seed + args.real)
        n_failed += run_histories(cluster, migrations, args.image, seeds, True, args.parallel or 4)
    if args.simulated:
        cluster.sh("kubectl cordon -l kubernetes.io/os")
        cluster.sh("setsid kontiki agent --hollow 4 --node-name hollow --kubeconfig .kube/config >hollow.log 2>&1 &")
        seeds = range(args.first_seed + args.real, args.first_seed + args.real + args.simulated)
        n_failed += run_histories(cluster, migrations, args.image, seeds, False, args.parallel or 20)
    if n_failed:
        cluster.print_server_logs(15)
        raise SystemExit(f"{n_failed} histories have failed")


main()
