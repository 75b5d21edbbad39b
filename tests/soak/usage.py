"""What the machine that is never switched off uses, and whether that levels off."""

from statistics import median

from events import LONG_LIVED

MIN_SAMPLES = 12
MAX_GROWTH = 1.2
MEMORY = "for pid in $pids; do cat /proc/$pid/status; done | awk '/^RssAnon/ { kib += $2 } END { print int(kib / 1024) }'"
# A run has too few changes to fill a watch history of the default size, so the replica's memory would grow until the end.
SERVER_CONFIG = "watch-history-size = 8\n"


def for_processes(roles, command):
    """Returns a script that runs the command with the IDs of Kontiki's processes in `$pids`."""
    return f"pids=$(ps -e -o pid,args | awk '$3 ~ /^({roles})$/ {{ print $1 }}'); [ -n \"$pids\" ]; {command}"


# Each has its command, and the growth that a change of the leader or of the pods' nodes can explain.
MEASURES = {
    # RocksDB's two write buffers of 4 MiB fill slowly.
    "MiB in the replica": (for_processes("server", MEMORY), 8),
    "MiB in the agent": (for_processes("agent", MEMORY), 6),
    "MiB in the traffic process": (for_processes("traffic", MEMORY), 2),
    # RocksDB also keeps up to 16 files of the state open before it merges them.
    "descriptors": (for_processes("server|agent|traffic", "for pid in $pids; do ls /proc/$pid/fd; done | wc -l"), 16),
    "MiB on disk": ("du -sxm --exclude local-volumes /var/lib/kontiki | cut -f 1", 64),
    "MiB of backups": ("du -sm /mnt/backups | cut -f 1", 16),
}


def sample(cluster):
    return {name: int(cluster.as_root(LONG_LIVED, command)) for name, (command, _) in MEASURES.items()}


def check_level(samples):
    """Compares the last third of a run with the one before."""
    if len(samples) < MIN_SAMPLES:
        print("the run is too short to tell whether its usage levels off")
        return
    third = len(samples) // 3
    for name, (_, slack) in MEASURES.items():
        before, last = (median(it[name] for it in part) for part in [samples[-2 * third : -third], samples[-third:]])
        print(f"{name}: {before:.0f}, and then {last:.0f}")
        assert last <= max(before * MAX_GROWTH, before + slack), f"the {name} keep growing"
