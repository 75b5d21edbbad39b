"""Records a project's day on Docker Compose, repeats it on another tool, and sorts the differences into named and other ones."""

import time
from collections import defaultdict
from contextlib import closing
from fnmatch import fnmatchcase

import days
from days import Step
from projects import Allowance, Project
from session import Facts, Session
from testbed.commands import Failure
from testbed.waiting import attempts, retry_until
from tools import Tool

ABSENT = "(absent)"
# How long the second tool may take to equal the first, after a step's commands have returned.
SETTLE_SECONDS = 60
POLL_SECONDS = 0.3

# A fact, with its value on Docker Compose and on the other tool.
Difference = tuple[str, str, str]


def observe(session: Session, step: Step) -> Facts:
    try:
        return step.results | session.observe(step.keeps_address)
    except OSError as error:
        raise Failure(f"a container has ended while it was observed: {error}") from error


def check_expected(session: Session, step: Step, facts: Facts) -> None:
    project = session.project
    listening = {f"{service}: address of {service}": "connects" for service in project.listens if f"{service}: container" in facts}
    address = {f"{project.subject}: address": "kept"} if step.keeps_address else {}
    for pattern, expected in (step.expected | listening | address).items():
        values = [value for fact, value in facts.items() if fnmatchcase(fact, pattern)] or [ABSENT]
        for value in values:
            if not all(fnmatchcase(part, expected) for part in ([value] if " | " in expected else value.split(" | "))):
                problem = f"{pattern} is {value}, not {expected}"
                session.write_log(f"waiting: {problem}")
                raise Failure(problem)


def settled_facts(session: Session, step: Step) -> Facts:
    """Observes Docker Compose until it has reached the expected facts, and two observations in a row are equal."""
    previous: Facts = {}

    def settled() -> Facts | None:
        nonlocal previous
        earlier, previous = previous, observe(session, step)
        check_expected(session, step, previous)
        return previous if previous == earlier else None

    return retry_until(f"the step {step.name!r} has settled on Docker Compose", settled, interval_s=POLL_SECONDS)


class Comparison:
    def __init__(self, project: Project, allowed: list[Allowance]) -> None:
        self.project, self.allowed = project, allowed
        self.recorded: dict[str, Facts] = {}
        # The steps at which each difference has occurred.
        self.differences: dict[Difference, list[str]] = defaultdict(list)
        self.n_facts = 0
        self.notes = ""
        self.failure = ""

    def run(self, reference: Tool, other: Tool) -> None:
        for tool, observe_step in ((reference, self.record), (other, self.compare)):
            with closing(Session(self.project, tool, self.project.name)) as session:
                try:
                    for step in days.steps(session):
                        began = time.monotonic()
                        facts = observe_step(session, step)
                        session.end_step(step.name)
                        lines = [f"   {fact} = {value}" for fact, value in sorted(facts.items())]
                        session.write_log("\n".join([f"== {step.name}, observed for {time.monotonic() - began:.1f} s", *lines]))
                except (Failure, OSError) as error:
                    self.failure = f"on {tool.name}: {error}"
                    return
                finally:
                    self.notes = session.notes

    def record(self, session: Session, step: Step) -> Facts:
        self.recorded[step.name] = settled_facts(session, step)
        return self.recorded[step.name]

    def compare(self, session: Session, step: Step) -> Facts:
        """Observes until only those differences remain that waiting cannot remove, or until the deadline."""
        recorded = self.recorded[step.name]
        for _ in attempts(SETTLE_SECONDS, POLL_SECONDS):
            facts = retry_until(f"the containers can be observed after the step {step.name!r}", lambda: observe(session, step))
            pairs = [(fact, recorded.get(fact, ABSENT), facts.get(fact, ABSENT)) for fact in sorted(recorded.keys() | facts.keys())]
            differences = [pair for pair in pairs if pair[1] != pair[2]]
            if all(self.is_final(difference, step) for difference in differences):
                break
            session.write_log(f"waiting: {[difference for difference in differences if not self.is_final(difference, step)]}")
        self.n_facts += len(pairs)
        for difference in differences:
            self.differences[difference].append(step.name)
        return facts

    def is_final(self, difference: Difference, step: Step) -> bool:
        # A difference that has outlasted a deadline fails the test anyway.
        return difference[0] in step.results or difference in self.differences or self.allowance(difference) is not None

    def allowance(self, difference: Difference) -> Allowance | None:
        fact, _, value = difference
        return next((allowance for allowance in self.allowed if allowance.covers(fact, value)), None)

    def report(self, other: str, verbose: bool) -> bool:
        lines, n_problems = [], 0
        for difference, steps in self.differences.items():
            fact, expected, found = difference
            line = f"{fact}: Docker Compose {expected}; {other} {found} (after {', '.join(steps)})"
            allowance = self.allowance(difference)
            if allowance and allowance.note in self.notes:
                lines += [f"named: {line}"] if verbose else []
                continue
            n_problems += 1
            lines.append(f"`up` does not say {allowance.note!r}: {line}" if allowance else line)
        used = {self.allowance(difference) for difference in self.differences}
        stale = [allowance for allowance in self.allowed if allowance not in used and not self.failure]
        lines += [f"no longer occurs, so remove it from day.yaml: {allowance.fact}" for allowance in stale]
        lines += [f"FAILED {self.failure}"] if self.failure else []
        n_named = len(self.differences) - n_problems
        print(f"{self.project.name}: {self.n_facts} values compared; {n_named} differences that `up` names, {n_problems} others")
        print("".join(f"  {line}\n" for line in lines), end="")
        return not (n_problems or stale or self.failure)
