"""Requests a site over HTTPS from its first answer until the file STOP exists: visitor.py URL STOP.

Prints the versions in the order in which they answered, and fails if any request has failed.
"""

import http.client
import re
import ssl
import sys
import time
import urllib.request
from pathlib import Path

INTERVAL_S = 0.05
TIMEOUT_S = 10
# During a rollout, the old and the new version answer in turns. An absence of this many answers ends a version's period.
# A slow machine gives only about one answer per second.
ABSENT_ANSWERS = 40


def periods(versions):
    """The versions in the order in which they began to answer, again after each absence."""
    last_seen, begun = {}, []
    for index, version in enumerate(versions):
        if version not in last_seen or index - last_seen[version] > ABSENT_ANSWERS:
            begun.append(version)
        last_seen[version] = index
    return begun


def main(url, stop):
    context = ssl.create_default_context()
    versions, failures = [], []
    while not stop.exists():
        try:
            with urllib.request.urlopen(url, timeout=TIMEOUT_S, context=context) as response:
                versions.append(re.fullmatch(rb"version (\d+), visit \d+\n", response.read())[1].decode())
        except (OSError, http.client.HTTPException, TypeError) as error:
            if versions:
                failures.append(f"{time.strftime('%T')} {error!r}")
        time.sleep(INTERVAL_S)
    print(f"{len(versions)} answers, {len(failures)} failures, versions {' '.join(periods(versions))}.", *failures[:20], sep="\n")
    return 1 if failures else 0


sys.exit(main(sys.argv[1], Path(sys.argv[2])))
