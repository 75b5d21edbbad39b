"""Runs the same day on Docker Compose and on `kontiki compose`, and fails on a difference that `kontiki compose up` does not name.

After each step, it compares what the containers and their clients see.
"""

import argparse
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import host
import projects
import timings
from compare import Comparison
from projects import Project
from testbed.commands import Failure
from testbed.local import copy_logs
from tools import DockerCompose, KontikiCompose


def run(options: argparse.Namespace, selected: list[Project]) -> bool:
    reference = DockerCompose("Docker Compose")
    other = DockerCompose("Docker Compose again") if options.against_itself else KontikiCompose("Kontiki")
    host.start({image for project in selected for image in project.images()})
    if not options.against_itself:
        host.start_cluster(list(timings.NAMES) if options.timings else [project.name for project in selected])
    if options.timings:
        timings.report(selected[0], (reference, other))
        return True
    comparisons = [Comparison(project, [] if options.against_itself else project.allowed) for project in selected]
    has_passed = True
    # A day mostly waits, and each project has ports of its own.
    with ThreadPoolExecutor(options.jobs) as pool:
        runs = [pool.submit(comparison.run, reference, other) for comparison in comparisons]
        for comparison, finished in zip(comparisons, runs, strict=True):
            finished.result()
            has_passed &= comparison.report(other.name, options.verbose)
    return has_passed


def main() -> int:
    # As a background job, the test would pass an ignored SIGINT on to `watch`.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    known = projects.read_all()
    parser = argparse.ArgumentParser(prog="scripts/checks/differential-compose", description=__doc__, allow_abbrev=False)
    parser.add_argument("projects", nargs="*", metavar="PROJECT", help=f"some of {', '.join(known)}; the default is all")
    parser.add_argument("--against-itself", action="store_true", help="compare Docker Compose with itself, which checks the projects")
    parser.add_argument("--timings", action="store_true", help="measure the time from saving a file under `watch` to the new answer instead")
    parser.add_argument("--jobs", type=int, default=4, metavar="N", help="run this many projects at once; the default is 4")
    parser.add_argument("--logs", type=Path, metavar="FOLDER", help="copy the commands' output, all facts and the cluster's logs there")
    parser.add_argument("--verbose", action="store_true", help="also print the differences that `up` names")
    options = parser.parse_args()
    if unknown := set(options.projects) - known.keys():
        parser.error(f"there is no project {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
    if options.timings and options.projects not in ([], ["watch"]):
        parser.error("--timings only runs the project watch")
    names = ["watch"] if options.timings else dict.fromkeys(options.projects or known)
    try:
        if run(options, [known[name] for name in names]):
            return 0
    except Failure as error:
        print(f"FAILED {error}", file=sys.stderr)
    finally:
        if options.logs:
            copy_logs(options.logs)
    if not options.logs:
        print("--logs FOLDER keeps the commands' output and all facts", file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main())
