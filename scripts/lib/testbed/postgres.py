"""Checks a copy of PostgreSQL's data directory on a machine of the rig, with the PostgreSQL that is installed on the host."""

from pathlib import Path

from testbed.cluster import Cluster

BIN = max(Path("/usr/lib/postgresql").glob("*/bin"))
# Where an installed agent stores local volumes.
VOLUMES = "/var/lib/kontiki/agent/local-volumes"


def query_copy(cluster: Cluster, machine: str, path: str, query: str) -> str:
    """Starts PostgreSQL in the data directory at `path`, requires pg_amcheck to pass, and returns the query's output."""
    return cluster.as_root(
        machine,
        f"""mkdir -p /mnt/check; mount --bind {path} /mnt/check; cd /; chown -R anna /mnt/check; rm -f /mnt/check/postmaster.pid
        pg() {{ setpriv --reuid anna env PGHOST=/home/anna PGUSER=postgres PGDATA=/mnt/check HOME=/home/anna {BIN}/"$@"; }}
        trap 'tail -n 30 /home/anna/check.log >&2; df -h /mnt/check >&2' EXIT
        pg pg_ctl start --silent --timeout 500 --log /home/anna/check.log -o '-h "" -k /home/anna -F'
        pg pg_amcheck --install-missing --heapallindexed postgres >&2
        pg psql -XAtc '{query}'
        pg pg_ctl stop --silent --mode immediate; umount --lazy /mnt/check""",
    )
