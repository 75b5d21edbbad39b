"""Keeps results.json, which lists the runtimes on which each version has passed, and makes the manual's table of it."""

import json
import re
from pathlib import Path

from table import AddOn

RESULTS = Path(__file__).with_name("results.json")
PAGE = Path(__file__).parents[2] / "docs/reference/add-ons.md"
HEADER = "| add-on | version | what it did | changed values and settings | runtimes |\n|---|---|---|---|---|\n"
TABLE = re.compile(rf"{re.escape(HEADER)}(\|.*\n)*")

Results = dict[str, list[str]]


def key(add_on: AddOn) -> str:
    return f"{add_on.name} {add_on.version}"


def render(table: dict[str, AddOn], results: Results) -> str:
    rows = []
    for add_on in sorted(table.values(), key=lambda it: it.title.lower()):
        if runtimes := results.get(key(add_on)):
            changes = [f"`{it}`" for it in add_on.values + add_on.helm_flags]
            changes += [f"the ConfigMap `{it}`" for it in add_on.config_maps]
            changes += [f"[`{it}`](../operate/replace-component.md)" for it in add_on.settings]
            version = f"{'chart' if add_on.chart else 'manifest'} {add_on.version}"
            rows.append(f"| {add_on.title} | {version} | {add_on.job} | {', '.join(changes) or 'none'} | {', '.join(runtimes)} |\n")
    return HEADER + "".join(rows)


def record(table: dict[str, AddOn], add_ons: list[AddOn], runtime: str, failures: dict[str, str]) -> None:
    """Replaces the results of these add-ons on this runtime, and drops those of versions that the table no longer has."""
    earlier = json.loads(RESULTS.read_text())
    results = {}
    for add_on in table.values():
        runtimes = set(earlier.get(key(add_on), []))
        if add_on.name in failures:
            runtimes.discard(runtime)
        elif add_on in add_ons:
            runtimes.add(runtime)
        if runtimes:
            results[key(add_on)] = sorted(runtimes, key=str.lower)
    RESULTS.write_text(json.dumps(results, indent=2, sort_keys=True) + "\n")
    PAGE.write_text(TABLE.sub(lambda _: render(table, results), PAGE.read_text()))
