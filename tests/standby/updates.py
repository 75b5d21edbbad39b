"""Updates random rows of a database whose files take 80% of its claim. Snapshots and overwritten blocks must not fill the volume."""

import subprocess
import time

from database import MAX_AGE_S, Database, Location, copy_folder
from testbed.servers import Servers

FILLED_SHARE = 0.8
TRANSACTIONS_PER_S = 100
SAMPLE_INTERVAL_S = 5
# How long pgbench may run beyond its time.
GRACE_S = 120
# The approximate space for a row of the table `ballast`, with its share of the free space and the index.
ROW_BYTES = 1200
UPDATE_BALLAST = "\\set id random(1, :rows)\nupdate ballast set n = n + 1 where id = :id;\n"


def filled_share(cluster: Servers, database: Database, owner: Location) -> float:
    # du fails if PostgreSQL removes a file meanwhile, but still prints the sum.
    output = cluster.as_root(owner["node"], f"du --summarize --block-size 1 {copy_folder(owner)}/mount/data", check=False)
    return int(output.split()[0]) / database.size_bytes


def fill(cluster: Servers, database: Database, owner: Location) -> int:
    """Adds rows until the files take their share of the claim, and returns the number of rows."""
    # A small log of a fixed size, and free space in each page, keep the files from growing during the updates.
    wal_mib = max(database.size_bytes // 20 >> 20, 64)
    database.execute(f"alter system set min_wal_size = {wal_mib}", f"alter system set max_wal_size = {wal_mib}", "select pg_reload_conf()")
    database.execute("checkpoint", "create table ballast (id int primary key, n int, padding char(900)) with (fillfactor = 85)")
    n_rows = 0
    for _ in range(100):
        if filled_share(cluster, database, owner) >= FILLED_SHARE:
            return n_rows
        first = n_rows + 1
        n_rows += database.size_bytes // 100 // ROW_BYTES
        database.execute(f"insert into ballast select id, 0, '' from generate_series({first}, {n_rows}) id", "checkpoint")
    raise AssertionError("the files do not grow")


def updates(cluster: Servers, database: Database, minutes: int) -> None:
    owner = database.wait_until_protected()["owner"]
    script = cluster.folder / "update-ballast.sql"
    script.write_text(UPDATE_BALLAST)
    n_rows = fill(cluster, database, owner)
    assert n_rows > 0, "the files were too large from the start"
    # The copy with the new rows can take longer to send than its maximum age, so the standby needs another one to catch up.
    database.wait_until_copied()
    database.wait_until_protected()

    load = ["--builtin", "tpcb-like", "--file", str(script), "--define", f"rows={n_rows}", "--rate", str(TRANSACTIONS_PER_S)]
    command = database.command("pgbench", "--no-vacuum", "--client", "4", "--time", str(60 * minutes), *load)
    deadline = time.monotonic() + 60 * minutes + GRACE_S
    ages = []
    shares = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as pgbench:
        try:
            while pgbench.poll() is None:
                assert time.monotonic() < deadline, "pgbench hangs"
                age_s = next((it.get("ageSeconds") for it in database.copies() if it["status"] == "Standby"), None)
                assert age_s is not None, "the volume has no complete standby"
                assert age_s < MAX_AGE_S, f"the standby is {age_s} s old"
                ages.append(age_s)
                shares.append(filled_share(cluster, database, owner))
                time.sleep(SAMPLE_INTERVAL_S)
        finally:
            pgbench.kill()
        # pgbench aborts a client at its first error, and then exits with a failure.
        assert pgbench.returncode == 0, pgbench.communicate()[0]
    print(f"no write failed in {minutes} min; the files took {min(shares):.0%} to {max(shares):.0%} of the claim")
    print(f"the standby was at most {max(ages)} s old")
    database.execute("drop table ballast", "alter system reset all", "select pg_reload_conf()", "checkpoint")
