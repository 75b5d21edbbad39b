"""Reads the steps of a page of the manual from its code blocks.

A block of `sh` holds commands, and a block of `text` after it, in the same section, shows their output. Comments on the lines
directly above a block, which readers do not see, tell the test more:

    <!-- not run: REASON -->    skips the commands
    <!-- file: PATH -->         saves the block, whatever its language, as this file
    <!-- on: NAME, NAME -->     runs the commands, or saves the file, on each of these machines instead of the first one
    <!-- repeat -->             repeats the commands until they succeed and their output matches, as a reader who waits would
    <!-- varies: TEXT, TEXT --> names the parts of the output that differ between runs; see also tests/tutorial/output.py
    <!-- copy: TEXT -->         the same for a part that the reader copies: later blocks get its real value
"""

import re
import shlex
from dataclasses import dataclass, field
from pathlib import Path

DIRECTIVE = re.compile(r"<!-- (not run|file|on|repeat|varies|copy)(?:: (.*))? -->")
PART = re.compile(
    r"^(?P<comments>(?:<!--[^\n]*\n)*)```(?P<language>\w*)\n(?P<body>.*?)^```$|^#+ (?P<heading>[^\n]*)",
    re.MULTILINE | re.DOTALL,
)


@dataclass
class Step:
    line: int
    section: str
    commands: str
    machines: list[str]
    is_repeated: bool
    output: str | None = None
    varying: list[str] = field(default_factory=list)
    copied: list[str] = field(default_factory=list)


def read_steps(path: Path) -> list[Step]:
    text = path.read_text()
    steps: list[Step] = []
    section, awaits_output = "", False
    for part in PART.finditer(text):
        if part["heading"]:
            section, awaits_output = part["heading"], False
            continue
        line = text.count("\n", 0, part.start("body"))
        directives = read_directives(part["comments"], f"{path}:{line}")
        if "not run" in directives:
            awaits_output = False
        elif "file" in directives or part["language"] == "sh":
            commands = part["body"]
            if "file" in directives:
                commands = f"cat >{shlex.quote(directives['file'][0])} <<'END_OF_FILE'\n{commands}END_OF_FILE\n"
            steps.append(Step(line, section, commands, directives.get("on", []), "repeat" in directives))
            awaits_output = True
        elif part["language"] == "text" and awaits_output:
            steps[-1].output = part["body"]
            steps[-1].copied = directives.get("copy", [])
            steps[-1].varying = directives.get("varies", []) + steps[-1].copied
            awaits_output = False
    return steps


def read_directives(comments: str, place: str) -> dict[str, list[str]]:
    directives: dict[str, list[str]] = {}
    for comment in comments.splitlines():
        directive = DIRECTIVE.fullmatch(comment)
        if not directive:
            raise SystemExit(f"{place}: unknown comment {comment}; scripts/lib/testbed/page.py lists the known ones")
        directives.setdefault(directive[1], []).extend(directive[2].split(", ") if directive[2] else [])
    return directives
