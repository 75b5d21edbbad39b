"""Reads known.yaml, and decides with it which tests run and which results are acceptable."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from suite import Result, State


@dataclass(frozen=True)
class Group:
    name: str
    match: str
    count: int


@dataclass(frozen=True)
class Rule:
    why: str
    match: str = ""
    message: str = ""
    runtime: str = ""
    # Whether the test may also pass, as it does on other machines.
    varies: bool = False

    def covers(self, name: str, message: str = "") -> bool:
        return bool(re.search(self.match, name) and re.search(self.message, message))


class Known:
    def __init__(self, document: dict[str, Any], runtime: str) -> None:
        def rules(section: str) -> list[Rule]:
            every = [Rule(**entry) for entry in document[section]]
            for rule in every:
                if not rule.why or not (rule.match or rule.message):
                    raise SystemExit(f"a rule in `{section}` of known.yaml needs `why`, and `match` or `message`: {rule}")
            return [rule for rule in every if rule.runtime in ("", runtime)]

        self.groups = [Group(**entry) for entry in document["groups"]]
        self.left_out = rules("left out")
        self.skipped = rules("skipped")
        self.failed = rules("failed")

    @classmethod
    def load(cls, runtime: str) -> "Known":
        return cls(yaml.safe_load(Path(__file__).with_name("known.yaml").read_text()), runtime)

    def group_of(self, name: str) -> Group | None:
        return next((group for group in self.groups if re.search(group.match, name)), None)

    def why_left_out(self, name: str) -> str | None:
        if "[Conformance]" in name:
            return None
        return next((rule.why for rule in self.left_out if rule.covers(name)), None)

    def problem(self, name: str, result: Result) -> str | None:
        """Says what is wrong with a result, unless it is the expected one."""
        if result.state == State.NOT_TRIED:
            return "not tried"
        if result.state == State.PASSED:
            is_listed = any(re.search(rule.match, name) and not rule.varies for rule in self.failed)
            return "passed, so remove it from known.yaml" if is_listed else None
        if result.state == State.SKIPPED and "[Conformance]" in name:
            return "skipped"
        rules = self.failed if result.state == State.FAILED else self.skipped
        return None if any(rule.covers(name, result.message) for rule in rules) else result.state.value
