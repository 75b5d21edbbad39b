"""Installs a cluster with a database, and runs checks. scripts/checks/standby describes the arguments."""

import argparse

import failures
from copies import copies
from cost import cost
from database import Database
from testbed.cluster import NET
from testbed.servers import Servers


def main():
    def compare(cluster, standby, count):
        cost(cluster, standby, Database(cluster, args.image, args.scale, "local-path"), count)

    checks = {
        "drains": (failures.drains, 3),
        "death": (failures.death, 1),
        "shutdown": (failures.shutdown, 1),
        "control-plane": (failures.control_plane, 1),
        "histories": (failures.histories, 20),
        "copies": (copies, 25),
        "cost": (compare, 3),
    }
    parser = argparse.ArgumentParser()
    parser.add_argument("--folder", required=True)
    parser.add_argument("--image", required=True)
    parser.add_argument("--scale", type=int, default=70)
    parser.add_argument("checks", nargs="*", default=list(checks))
    args = parser.parse_args()
    chosen = [it.partition("=") for it in args.checks]
    if not all(name in checks for name, _, _ in chosen):
        parser.error(f"expected some of {', '.join(checks)}")

    cluster = Servers(args.folder)
    try:
        cluster.install_machines(f"backup.volumes.interval=1d backup.volumes.keep=2 address-pool={NET}.30-{NET}.33")
        cluster.sh(f"kontiki image load {args.folder}/image.tar")
        database = Database(cluster, args.image, args.scale, "standby")
        database.sql("checkpoint")
        database.wait_until_copied()
        for name, _, count in chosen:
            print(f"\n== {name}")
            check, default = checks[name]
            check(cluster, database, int(count or default))
    except AssertionError:
        state = "kubectl get pods,events -n standby; kubectl describe pv; kubectl logs -n standby db-0 --tail 20; kontiki volume list"
        print(cluster.sh(f"set +e; {state}", check=False))
        cluster.print_server_logs(15)
        raise


main()
