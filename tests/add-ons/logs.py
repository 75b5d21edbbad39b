"""Finds the lines of an add-on's log in which the cluster refuses or confuses it."""

import re

# The words of the API server's refusals, of client-go when it cannot use an answer, and of a crash.
PATTERNS = [
    r"is forbidden",
    r"\bUnauthorized\b",
    r"\" is invalid",
    r"unknown field",
    r"Internal error occurred",
    r"could not find the requested resource",
    r"does not allow this method",
    r"rejected our request",
    r"field label not supported",
    r"no matches for kind",
    r"(unable|failed) to decode",
    r"cannot unmarshal",
    r"x509: ",
    r"Observed a panic",
    r"^panic: ",
]
SUSPECT = re.compile("|".join(PATTERNS))


def unexpected_errors(log: str, expected: list[str]) -> list[str]:
    """`expected` has the regular expressions of errors that the add-on also logs on Kubernetes."""
    return [line for line in log.splitlines() if SUSPECT.search(line) and not any(re.search(it, line) for it in expected)]
