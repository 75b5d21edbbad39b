"""Runs Kubernetes' e2e.test through ginkgo, and reads its reports."""

import json
import os
import re
import subprocess
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any

# Ginkgo matches --focus against this title, followed by the test's name.
TITLE = "Kubernetes e2e suite"
# Linux limits one argument to 128 KiB.
MAX_NAMES_PER_ARGUMENT = 200
DRIVERS = sorted(Path(__file__).resolve().with_name("drivers").glob("*.yaml"))


class State(Enum):
    PASSED = "passed"
    FAILED = "failed"
    # The test found that the cluster lacks something, and ended itself.
    SKIPPED = "skipped"
    # The time ran out before the test had ended.
    NOT_TRIED = "not tried"


@dataclass(frozen=True)
class Result:
    state: State
    message: str = ""


def name_of(spec: dict[str, Any]) -> str:
    return " ".join(filter(None, [*(spec["ContainerHierarchyTexts"] or []), spec["LeafNodeText"]]))


def result_of(spec: dict[str, Any]) -> Result:
    message = spec.get("Failure", {}).get("Message", "")
    if spec["State"] == "passed":
        return Result(State.PASSED)
    if spec["State"] == "interrupted" or message.startswith("A suite timeout occurred"):
        return Result(State.NOT_TRIED)
    if spec["State"] in ("skipped", "pending"):
        return Result(State.SKIPPED, message) if message else Result(State.NOT_TRIED)
    return Result(State.FAILED, message)


def read_report(path: Path) -> dict[str, Result]:
    """Returns the result of each test. A failure of the suite's own setup or teardown ends the program."""
    results: dict[str, Result] = {}
    # The list is empty if the suite was killed.
    suites = json.loads(path.read_text())
    for spec in (suites and suites[0]["SpecReports"]) or []:
        result = result_of(spec)
        if spec["LeafNodeType"] == "It":
            # A few tests share a name. One failure among them counts.
            if results.get(name_of(spec), result).state != State.FAILED or result.state == State.FAILED:
                results[name_of(spec)] = result
        elif result.state == State.FAILED:
            raise SystemExit(f"the suite failed in {spec['LeafNodeType']}: {result.message}")
    return results


def focus_flags(names: list[str]) -> list[str]:
    flags = []
    for start in range(0, len(names), MAX_NAMES_PER_ARGUMENT):
        choices = "|".join(re.escape(name) for name in names[start : start + MAX_NAMES_PER_ARGUMENT])
        flags.append(f"--focus=^{TITLE} (?:{choices})$")
    return flags


@dataclass(frozen=True)
class Suite:
    folder: Path
    logs: Path

    def ginkgo(self, run: str, flags: list[str]) -> dict[str, Result]:
        report = self.logs / f"{run}.json"
        report.unlink(missing_ok=True)
        command = [
            os.path.abspath(os.environ["GINKGO"]),
            "--no-color",
            "--silence-skips",
            f"--output-dir={self.logs}",
            f"--json-report={report.name}",
            *flags,
            os.path.abspath(os.environ["E2E_TEST"]),
            "--",
            "--provider=skeleton",
            f"--kubeconfig={self.folder / 'kubeconfig'}",
            f"--kubectl-path={os.environ['KUBECTL']}",
            "--num-nodes=3",
            "--disable-log-dump",
            *(f"--storage.testdriver={driver}" for driver in DRIVERS),
        ]
        # The suite must not find the caller's SSH keys, cloud credentials or proxies.
        environment = {"HOME": str(self.folder), "PATH": f"{Path(os.environ['KUBECTL']).parent}:/usr/bin:/bin"}
        log = self.logs / f"{run}.log"
        with log.open("wb") as output:
            subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output, check=False)
        if not report.exists():
            raise SystemExit(f"the suite wrote no report. Its output ends with:\n{log.read_text()[-2000:]}")
        return read_report(report)

    def names(self) -> list[str]:
        return sorted(self.ginkgo("list", ["--dry-run", "--focus=."]))

    def run(self, run: str, names: list[str], workers: int, minutes: int) -> dict[str, Result]:
        """Runs exactly these tests. Ginkgo runs those marked [Serial] alone, after the others."""
        results = self.ginkgo(run, [f"--procs={workers}", f"--timeout={minutes}m", *focus_flags(names)])
        return {name: results.get(name, Result(State.NOT_TRIED)) for name in names}
