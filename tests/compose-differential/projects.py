"""Reads the projects. Each has a folder in projects/, with its compose.yaml and a day.yaml that has the fields of `Project`."""

import re
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

import yaml
from clients import Request

FOLDER = Path(__file__).parent / "projects"
# Files that every project gets.
COMMON = Path(__file__).parent / "common"


@dataclass(frozen=True)
class Allowance:
    """A difference that `kontiki compose up` names. `fact` and `kontiki` are patterns of the fact's name and of its value."""

    fact: str
    kontiki: str
    # Words that `up` has to print.
    note: str

    def covers(self, fact: str, value: str) -> bool:
        return fnmatchcase(fact, self.fact) and fnmatchcase(value, self.kontiki)


@dataclass(frozen=True)
class Project:
    name: str
    # The service that is edited, rebuilt, restarted and stopped. Its definition contains `first-edit`, and its image app/version.
    subject: str
    # Patterns of facts and of their values while all services run. Docker Compose has to reach them, so that a broken project does
    # not pass as equal. `{edit}` and `{version}` stand for the current ones.
    expected: dict[str, str]
    # The same while the subject is stopped.
    expected_without_subject: dict[str, str] = field(default_factory=dict)
    # A TCP port of each service that listens. Every container connects to it, by name and by address.
    listens: dict[str, int] = field(default_factory=dict)
    # Further names to connect to, with their ports.
    names: dict[str, int] = field(default_factory=dict)
    # Requests to published ports, by the name of their fact.
    requests: dict[str, Request] = field(default_factory=dict)
    # The folders of each service, besides /tmp, in which the test leaves a file to see how long it lasts.
    folders: dict[str, list[str]] = field(default_factory=dict)
    # Files in the project's folder that containers write.
    files: list[str] = field(default_factory=list)
    # Further commands, with their exit codes.
    commands: dict[str, int] = field(default_factory=dict)
    # A published port that another program has during the first `up`.
    taken_port: int | None = None
    # Whether the day is one of `compose watch`.
    watches: bool = False
    allowed: list[Allowance] = field(default_factory=list)

    def images(self) -> set[str]:
        return set(re.findall(r"example\.test/(\w+):", (FOLDER / self.name / "compose.yaml").read_text()))


def read(folder: Path) -> Project:
    fields = yaml.safe_load((folder / "day.yaml").read_text())
    fields["requests"] = {name: Request(**request) for name, request in fields.get("requests", {}).items()}
    fields["allowed"] = [Allowance(**allowance) for allowance in fields.get("allowed", [])]
    return Project(folder.name, **fields)


def read_all() -> dict[str, Project]:
    return {folder.name: read(folder) for folder in sorted(FOLDER.iterdir())}
