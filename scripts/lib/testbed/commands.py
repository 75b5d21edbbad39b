"""Runs programs, and turns their failures into exceptions."""

import os
import subprocess

TIMEOUT_S = 120
# For commands that download, install, or wait for a rollout.
LONG_TIMEOUT_S = 600


class Failure(AssertionError):
    """A step of a test has failed."""


class CommandTimeout(Failure):
    """A program did not exit in time."""


def run(*command: object, stdin: str | None = None, check: bool = True, timeout_s: float = TIMEOUT_S) -> str:
    """Returns the standard output. Raises `Failure` if the program does not exit in time, or if it fails and `check` is true."""
    words = [str(word) for word in command]
    try:
        result = subprocess.run(words, input=stdin or "", capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired as error:
        raise CommandTimeout(f"`{' '.join(words)}` did not exit within {timeout_s} s") from error
    if check and result.returncode != 0:
        raise Failure(f"`{' '.join(words)}` failed:\n{result.stdout}{result.stderr}".rstrip())
    return result.stdout


def kubectl(*arguments: object, stdin: str | None = None) -> str:
    """Runs the program that KUBECTL names, on the cluster of KUBECONFIG."""
    return run(os.environ["KUBECTL"], *arguments, stdin=stdin)
