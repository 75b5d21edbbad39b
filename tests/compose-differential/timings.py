"""Measures the time from saving a file under `compose watch` to the new answer. Both tools watch at once, and take turns."""

import statistics
import time
from contextlib import ExitStack, closing

from clients import Request
from days import WATCHED_FILES
from projects import Project
from session import Session
from testbed.waiting import retry_until
from tools import Tool

ROUNDS = 7
POLL_SECONDS = 0.01
# The names of the Compose projects.
NAMES = ("watch-first", "watch-second")


def seconds_to_answer(session: Session, request: Request, file: str, text: str) -> float:
    began = time.monotonic()
    session.save(file, f"{text}\n")
    retry_until(f"{session.tool.name} answers with {text}", lambda: text in request.answer(), interval_s=POLL_SECONDS)
    return time.monotonic() - began


def report(project: Project, tools: tuple[Tool, Tool]) -> None:
    with ExitStack() as stack:
        watches = []
        for index, (tool, name) in enumerate(zip(tools, NAMES, strict=True)):
            session = stack.enter_context(closing(Session(project, tool, name)))
            request = Request(project.requests["page"].port + index)
            session.save(".env", f"PORT={request.port}\n")
            session.start_watching()
            seconds_to_answer(session, request, WATCHED_FILES["sync"], "warm-up")
            watches.append((session, request))
        print(f"seconds from saving a file to the new answer: the median of {ROUNDS} (the least to the most)")
        for action, file in WATCHED_FILES.items():
            rounds = [[seconds_to_answer(*watch, file, f"{action}-round-{number}") for watch in watches] for number in range(ROUNDS)]
            cells = (
                f"{tool.name} {statistics.median(seconds):.2f} ({min(seconds):.2f} to {max(seconds):.2f})"
                for tool, seconds in zip(tools, zip(*rounds, strict=True), strict=True)
            )
            print(f"  {action:<13} {'   '.join(cells)}")
