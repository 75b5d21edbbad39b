"""Runs groups of Kubernetes' e2e tests on a new cluster, and compares the results with known.yaml."""

import argparse
import os
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

from known import Group, Known
from suite import Result, State, Suite

# More failures than this have a common cause, and repeating them one by one would take hours.
MAX_REPEATED_TESTS = 30
MAX_MESSAGE_LENGTH = 400


def parse_arguments() -> argparse.Namespace:
    groups = [group.name for group in Known.load("").groups]
    parser = argparse.ArgumentParser(prog="scripts/conformance", description=__doc__)
    parser.add_argument("groups", nargs="*", metavar="GROUP", default=["conformance"], help=f"all, others (all but conformance), or some of {', '.join(groups)}")
    parser.add_argument("--runtime", choices=["docker", "builtin"], default="docker", help="the nodes' runtime (default: docker)")
    parser.add_argument("--replicas", type=int, choices=[1, 3], default=3, help="replicas of the control plane (default: 3)")
    parser.add_argument("--focus", metavar="REGEX", default="", help="only the tests whose names match")
    parser.add_argument("--list", action="store_true", help="print the tests, and why some are left out, instead of running them")
    parser.add_argument("--workers", type=int, default=8, help="tests that run at once (default: 8)")
    parser.add_argument("--minutes", type=int, default=720, help="time after which no more tests are tried (default: 720)")
    parser.add_argument("--repeat-alone", action="store_true", help="for a busy machine: repeat a failed test alone, and count that result")
    parser.add_argument("--logs", type=Path, metavar="DIRECTORY", help="keep the suite's output and reports, and the machines' logs")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.groups == ["all"]:
        args.groups = groups
    if args.groups == ["others"]:
        args.groups = [group for group in groups if group != "conformance"]
    if not set(args.groups) <= set(groups):
        parser.error(f"expected all, others, or some of {', '.join(groups)}")
    return args


def select(known: Known, names: list[str], args: argparse.Namespace) -> dict[Group, list[str]]:
    members: dict[Group | None, list[str]] = {group: [] for group in [*known.groups, None]}
    for name in names:
        members[known.group_of(name)].append(name)
    selected = {}
    for group in known.groups:
        if group.name not in args.groups:
            continue
        if len(members[group]) != group.count and not args.list:
            raise SystemExit(
                f"the group {group.name} has {len(members[group])} tests, but known.yaml expects {group.count}. "
                "Use the release of the suite that this file names, or read the new tests and update the count."
            )
        selected[group] = [name for name in members[group] if re.search(args.focus, name)]
    return selected


def run_tests(suite: Suite, known: Known, names: list[str], args: argparse.Namespace) -> dict[str, Result]:
    print(f"\n== running {len(names)} tests")
    results = suite.run("tests", names, min(args.workers, len(names)), args.minutes)
    failed = [name for name, result in results.items() if result.state == State.FAILED and known.problem(name, result)]
    if args.repeat_alone and 0 < len(failed) <= MAX_REPEATED_TESTS:
        for name, result in suite.run("alone", failed, 1, args.minutes).items():
            if result.state == State.PASSED:
                print(f"passed only when repeated alone: {name}")
                results[name] = result
    return results


def report(known: Known, results: dict[str, Result], n_left_out: int) -> int:
    """Prints the unexpected results and the counts, and returns the number of the former."""
    n_problems = 0
    for name, result in results.items():
        if problem := known.problem(name, result):
            n_problems += 1
            print(f"{problem}: {name}")
            if result.message:
                print(f"    {' '.join(result.message.split())[:MAX_MESSAGE_LENGTH]}")
    counts = Counter(result.state for result in results.values())
    print(", ".join(f"{counts[state]} {state.value}" for state in State) + f", {n_left_out} left out; {n_problems} unexpected")
    return n_problems


def start_cluster(folder: Path, runtime: str, replicas: int) -> None:
    print(f"\n== installing three machines with the runtime {runtime}")
    log = folder / "install.log"
    with log.open("wb") as output:
        command = [str(Path(__file__).with_name("cluster.sh")), str(folder), runtime, str(replicas)]
        status = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, check=False).returncode
    if status != 0:
        raise SystemExit(f"the cluster did not start:\n{log.read_text()[-4000:]}")


def copy_machine_logs(folder: Path, logs: Path) -> None:
    for log in folder.glob("*.log"):
        shutil.copy(log, logs)
    for pid_file in folder.glob("*.pid"):
        for log in Path("/proc", pid_file.read_text().strip(), "root/run/fake").glob("*.log"):
            shutil.copy(log, logs / f"{pid_file.stem}-{log.name}")


def main() -> None:
    args = parse_arguments()
    known = Known.load(args.runtime)
    logs = (args.logs or args.folder / "logs").resolve()
    logs.mkdir(parents=True, exist_ok=True)
    suite = Suite(args.folder, logs)
    selected = select(known, suite.names(), args)
    if args.list:
        for group, names in selected.items():
            for name in names:
                print(group.name, name, known.why_left_out(name) or "runs", sep="\t")
        return

    runnable = [name for names in selected.values() for name in names if not known.why_left_out(name)]
    if not runnable:
        raise SystemExit("no test is selected; --list shows the tests of these groups")
    if any("[Feature:VolumeSnapshotDataSource]" in name for name in runnable) and not os.environ.get("E2E_SNAPSHOTS"):
        raise SystemExit("the tests of snapshots need a controller. Set E2E_SNAPSHOTS to its manifests; see CONTRIBUTING.md")
    try:
        start_cluster(args.folder, args.runtime, args.replicas)
        # All groups share one run, so that the slowest test of each does not keep the other workers waiting.
        results = run_tests(suite, known, runnable, args)
    finally:
        copy_machine_logs(args.folder, logs)
    n_problems = 0
    for group, names in selected.items():
        print(f"\n== {group.name}")
        ran = {name: results[name] for name in names if name in results}
        n_problems += report(known, ran, len(names) - len(ran))
    if n_problems:
        raise SystemExit(f"{n_problems} results differ from known.yaml; --logs keeps the details")


if __name__ == "__main__":
    main()
