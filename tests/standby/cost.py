"""pgbench on both classes in turn. The machines share one disk, so its figure includes the standby's writes."""

import os
import re
from pathlib import Path
from statistics import median

from testbed.commands import LONG_TIMEOUT_S, run

SECONDS = 60


def written_bytes(folder):
    os.sync()
    device = folder.stat().st_dev
    return 512 * int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6])


def measure(cluster, database):
    before = written_bytes(cluster.folder)
    output = run(*database.command("pgbench", "--no-vacuum", "--client", "4", "--time", str(SECONDS)), timeout_s=LONG_TIMEOUT_S)
    database.sql("checkpoint")
    if database.namespace == "standby":
        database.wait_until_copied()
    n_transactions = int(re.search(r"actually processed: (\d+)", output)[1])
    return n_transactions / SECONDS, (written_bytes(cluster.folder) - before) / n_transactions / 1000


def cost(cluster, standby, local_path, count):
    results = {standby: [], local_path: []}
    for database in results:
        database.sql("checkpoint")
    standby.wait_until_copied()
    for _ in range(count):
        for database, rounds in results.items():
            rounds.append(measure(cluster, database))
    for database, rounds in results.items():
        rates, sizes = zip(*rounds)
        spread = f"{min(rates):.0f} to {max(rates):.0f}"
        print(f"{database.namespace}: {median(rates):.0f} transactions a second ({spread}), {median(sizes):.0f} kB written for each")
