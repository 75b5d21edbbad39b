"""The steps of a day. Each is a generator: it acts, and yields once there is something to observe."""

import socket
from collections.abc import Iterator
from dataclasses import dataclass, field

from session import Facts, Session


@dataclass(frozen=True)
class Step:
    name: str
    # The exit codes and output of the step's commands.
    results: Facts = field(default_factory=dict)
    # Patterns of the facts that Docker Compose has to reach.
    expected: Facts = field(default_factory=dict)
    # Whether the subject has to keep its address under Docker Compose, which is then compared.
    keeps_address: bool = False


def steps(session: Session) -> Iterator[Step]:
    return watch_day(session) if session.project.watches else ordinary_day(session)


def ordinary_day(session: Session) -> Iterator[Step]:
    project, subject = session.project, session.project.subject
    current = {"edit": "first-edit", "version": "1"}

    def step(name: str, commands: dict[str, int], expected: Facts = project.expected, keeps_address: bool = False) -> Step:
        results = {fact: value for command in commands for fact, value in session.compose(command).items()}
        patterns = {fact: value.format(**current) for fact, value in expected.items()}
        # In a pattern, only brackets can quote.
        codes = {f"`{command}`".replace("[", "[[]"): f"exits with {code}" for command, code in commands.items()}
        return Step(name, results, patterns | codes, keeps_address)

    if project.taken_port:
        with socket.create_server(("", project.taken_port)):
            refused = step("up with a taken port", {"up -d": 1}, {})
        yield refused
    yield step("up", {"up -d": 0})
    yield step("up without a change", {"up -d": 0}, keeps_address=True)

    current["edit"] = "second-edit"
    session.save("compose.yaml", (session.folder / "compose.yaml").read_text().replace("first-edit", "second-edit"))
    yield step("edit", {"up -d": 0}, keeps_address=True)

    current["version"] = "2"
    session.save("app/version", "2\n")
    yield step("rebuild", {"up -d --build": 0}, keeps_address=True)

    yield step("restart", {f"restart {subject}": 0}, keeps_address=True)
    yield step("stop one", {f"stop {subject}": 0}, project.expected_without_subject)
    yield step("start one", {f"start {subject}": 0}, keeps_address=True)
    yield step("stop all", {"stop": 0}, {})
    yield step("start all", {"start": 0})

    report = "id -u; pwd; cat /app/version; echo $EDIT $GIVEN"
    one_offs = {
        f"run --rm -e GIVEN=given {subject} sh -c '{report}; exit 7'": 7,
        f"exec -u nobody {subject} sh -c '{report}; id -g; exit 5'": 5,
        f"exec -u 1000:2000 -w /etc -e GIVEN=given {subject} sh -c '{report}; id -g'": 0,
    }
    yield step("run and exec", one_offs | project.commands)
    yield step("down", {"down": 0}, {})
    yield step("up after down", {"up -d": 0})


# For each action of `compose watch`, a file that triggers it. The project's answer contains the text of each.
WATCHED_FILES = {"sync": "site/page", "sync+restart": "settings/greeting", "rebuild": "app/version"}


def watch_day(session: Session) -> Iterator[Step]:
    def step(name: str, answer: str) -> Step:
        return Step(name, expected={"page from *": f"200 *{answer}*"}, keeps_address=name in WATCHED_FILES)

    session.start_watching()
    yield step("watch", "files began page")
    for action, file in WATCHED_FILES.items():
        session.save(file, f"after-{action}\n")
        yield step(action, f"after-{action}")
    session.save("site/page.tmp", "ignored\n")
    (session.folder / "site/new").mkdir()
    session.save("site/new/file", "added\n")
    yield step("add files", "files began new/file page,")
    (session.folder / "site/began").unlink()
    yield step("delete a file", "files new/file page,")
    yield Step("interrupt", session.stop_watching())
