"""Installs the cluster and runs its rounds. scripts/checks/soak describes the arguments."""

import argparse
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial

import usage
from colleague import add_colleague
from events import COMMANDS, Events, schedule
from hardware import Hardware
from installation import end_on_failure, install
from on_call import OnCall
from shop import Shop
from testbed.cluster import NET, SERVERS
from testbed.commands import CommandTimeout
from testbed.inbox import Inbox
from testbed.waiting import until

DAYS_PER_ROUND = 10
# kubectl keeps the real time, and certificates are backdated by a year.
MAX_ROUNDS = 36


def repeat(work):
    while True:
        work()
        time.sleep(2)


def run_events(cluster, events, line):
    calls = {it: partial(getattr(events, it.split(":")[0]), *it.split(":")[1:]) for it in line.split("+")}
    pool, disturbed = ThreadPoolExecutor(), []
    futures = {pool.submit(call): event for event, call in calls.items()}
    for future in as_completed(futures):
        event = futures[future]
        # Another event may make a command fail, but must not make it hang.
        has_failed = isinstance(future.exception(), AssertionError) and not isinstance(future.exception(), CommandTimeout)
        if has_failed and len(calls) > 1 and event.split(":")[0] in COMMANDS:
            print(f"  {event} will be repeated: {str(future.exception()).strip().splitlines()[-1]}")
            disturbed.append(calls[event])
        else:
            future.result()
    cluster.wait_until_whole()
    for call in disturbed:
        call()


def soak(cluster, rounds):
    inbox = Inbox(f"{NET}.1")
    install(cluster, inbox, usage.SERVER_CONFIG)
    shop, on_call, samples = Shop(cluster), OnCall(cluster, inbox), []
    add_colleague(cluster)
    for work in [cluster.restart_failed_services, on_call.run_remedies]:
        threading.Thread(target=repeat, args=[work], daemon=True).start()
    until("the first heartbeat arrives", lambda: inbox.heartbeats)
    checked = time.monotonic()
    for number, line in enumerate(rounds):
        shop.wait_until_healthy()
        owner = next(it["node"] for it in shop.copies() if it["status"] == "Present")
        print(f"{time.strftime('%T')} day {number * DAYS_PER_ROUND}: {line}; {cluster.leader()} leads, and {owner} has the database")
        start, on_call.stated_loss_s = time.monotonic(), 0
        run_events(cluster, Events(cluster, shop, on_call), line)
        shop.wait_until_healthy()
        on_call.wait_until_errors_end()
        loss = shop.check_rows(on_call.stated_loss_s)
        shop.check_backups(start)
        shop.check_certificate()
        outages, checked = shop.outages(checked), shop.visits[-1].time
        on_call.check_reported(outages)
        for machine in SERVERS:
            cluster.assert_no_panic(machine)
        samples.append(usage.sample(cluster))
        used = ", ".join(f"{value} {name}" for name, value in samples[-1].items())
        print(f"  down for {max(end - begin for begin, end in outages):.0f} s; {loss}; {used}")
        # The cluster cannot remind anybody of a copied kubeconfig.
        cluster.sh("kontiki certificates renew")
        cluster.advance_clocks(DAYS_PER_ROUND)
    usage.check_level(samples)
    print(f"{len(rounds)} rounds have passed, with {len(shop.visits)} rows and {len(inbox.messages)} messages")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--folder", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=MAX_ROUNDS, choices=range(1, MAX_ROUNDS + 1))
    parser.add_argument("lines", nargs="*")
    args = parser.parse_args()
    cluster = Hardware(args.folder)
    end_on_failure(cluster)
    soak(cluster, args.lines or schedule(args.seed, args.rounds))


main()
