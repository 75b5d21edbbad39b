"""Follows a page of the manual as a reader would, and fails if a command fails or prints something else than the page shows."""

import argparse
import shlex
import time
from pathlib import Path

from output import match
from shell import Shell
from testbed.page import Step, read_steps
from testbed.waiting import attempts

REPEAT_TIMEOUT_S = 180
REPEAT_INTERVAL_S = 0.5


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("page", type=Path)
    parser.add_argument("--from", dest="first", metavar="HEADING", help="begin with this section")
    parser.add_argument("--until", metavar="HEADING", help="end before this section")
    parser.add_argument("--machine", nargs=2, action="append", required=True, metavar=("NAME", "PREFIX"),
                        help="a machine, and the command that runs a program on it; the first is the default")
    parser.add_argument("--replace", nargs=2, action="append", default=[], metavar=("TEXT", "VALUE"),
                        help="a placeholder in the commands, and its value")
    return parser.parse_args()


def select_steps(arguments: argparse.Namespace) -> list[Step]:
    steps = read_steps(arguments.page)
    sections = [step.section for step in steps]
    for heading in (arguments.first, arguments.until):
        if heading and heading not in sections:
            raise SystemExit(f'{arguments.page} has no section "{heading}" with commands')
    if not steps:
        raise SystemExit(f"{arguments.page} has no commands in blocks of sh")
    first, until = (sections.index(heading) if heading else None for heading in (arguments.first, arguments.until))
    return steps[first:until]


def run_step(page: Path, step: Step, shell: Shell, commands: str) -> dict[str, str]:
    """Returns the real values of the texts that the reader copies from the output."""
    start = time.monotonic()
    for _ in attempts(REPEAT_TIMEOUT_S, REPEAT_INTERVAL_S):
        code, output = shell.attempt(commands) if step.is_repeated else shell.run(commands)
        values = {} if step.output is None else match(step.output, output, step.varying)
        if (code == 0 and values is not None) or not step.is_repeated:
            break
    print(f"{output}[{time.monotonic() - start:.0f} s]")
    if code != 0:
        raise SystemExit(f"{page}:{step.line}: a command of this block failed with exit code {code}; its output is above")
    if values is None:
        raise SystemExit(
            f"\n{page}:{step.line}: the commands printed the output above, but the page shows:\n{step.output}"
            "Correct the page, or mark what varies as scripts/lib/testbed/page.py describes."
        )
    return {text: values[text] for text in step.copied}


def main() -> None:
    arguments = parse_arguments()
    steps = select_steps(arguments)
    replacements = dict(arguments.replace)
    shells = {name: Shell(shlex.split(prefix)) for name, prefix in arguments.machine}
    try:
        for step in steps:
            commands = step.commands
            for text, value in replacements.items():
                commands = commands.replace(text, value)
            for machine in step.machines or [arguments.machine[0][0]]:
                print("".join(f"{machine}$ {line}\n" for line in commands.splitlines()), end="")
                replacements |= run_step(arguments.page, step, shells[machine], commands)
    finally:
        for shell in shells.values():
            shell.close()


main()
