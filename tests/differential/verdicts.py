"""Compares two responses, and keeps the score."""

import json
import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import yaml

ABSENT = "(absent)"
# The largest share of requests that may differ, by what differs. A request counts once, in the first of these.
GRAVE, MINOR = "another verdict or object", "another code, reason, field, warning, owner or zero value"
LIMITS = {GRAVE: 0.001, MINOR: 0.01}
MANAGERS = ("differential", "applier")
DAYS = "|".join(f"{datetime.now(UTC) + timedelta(days):%Y-%m-%d}" for days in (-1, 0, 1))
# What each server chooses for itself.
GENERATED = re.compile(rf"\w{{8}}-\w{{4}}-\w{{4}}-\w{{4}}-\w{{12}}|(?:{DAYS})T[\d:.]+Z|(?<=kube-api-access-)\w+|\b10\.(?:9[6-9]|1\d\d)\.\d+\.\d+")


@dataclass(frozen=True)
class Difference:
    aspect: str
    path: str
    reference: object
    kontiki: object

    @property
    def level(self):
        return GRAVE if self.aspect in ("verdict", "object") else MINOR

    def __str__(self):
        reference, kontiki = (json.dumps(value, sort_keys=True)[:400] for value in (self.reference, self.kontiki))
        return f"{self.aspect} {self.path}: reference {reference}, Kontiki {kontiki}"


def normalized(body):
    """An object without generated values, and with the entries of this test's field managers by name."""
    body = json.loads(GENERATED.sub("*", json.dumps(body)))
    metadata = body.get("metadata") or {}
    metadata.pop("resourceVersion", None)
    if metadata.get("generateName") and metadata.get("name", "").startswith(metadata["generateName"]):
        del metadata["name"]
    entries = metadata.pop("managedFields", ())
    body["managedFields"] = {}
    for entry in (it for it in entries if it.get("manager") in MANAGERS):
        # A manager has an entry for each version in which it has updated the object.
        version = "" if entry["apiVersion"] == body.get("apiVersion") else entry["apiVersion"].rpartition("/")[2]
        body["managedFields"][f"{entry['manager']} {entry.get('subresource', '')}{version}"] = entry
    if body.get("kind") == "Table":
        columns = [column["name"] for column in body["columnDefinitions"]]
        cells = dict(zip(columns, body["rows"][0]["cells"], strict=False))
        return {"columns": columns, "cells": {name: re.sub(r"^\d+[sm]\w*|:3\d{4}/", "*", str(cell)) for name, cell in cells.items()}}
    return body


def is_zero(value):
    return all(map(is_zero, value.values())) if isinstance(value, dict) else value == ABSENT or not value


def tree_differences(reference, kontiki, path=""):
    if isinstance(reference, dict) and isinstance(kontiki, dict):
        for name in sorted(reference.keys() | kontiki.keys()):
            yield from tree_differences(reference.get(name, ABSENT), kontiki.get(name, ABSENT), f"{path}.{name}")
    elif isinstance(reference, list) and isinstance(kontiki, list) and len(reference) == len(kontiki):
        for index, pair in enumerate(zip(reference, kontiki, strict=True)):
            yield from tree_differences(*pair, f"{path}[{index}]")
    elif reference != kontiki and not (path.lower().endswith("nodeport") and all(map(is_node_port, (reference, kontiki)))):
        aspect = "owner" if path.startswith(".managedFields") else "zero" if is_zero(reference) and is_zero(kontiki) else "object"
        yield Difference(aspect, path, reference, kontiki)


def is_node_port(value):
    # A dry run of upstream counts upward from the end of the range.
    return isinstance(value, int) and 30000 <= value < 33000


def causes(response):
    listed = (response.body.get("details") or {}).get("causes") or ()
    return {f"{cause.get('field')} {cause.get('reason')}" for cause in listed}


def differences(reference, kontiki, *, with_warnings_of_errors=False):
    """How two responses differ. The wording of errors is not compared."""
    if kontiki is None:
        return [Difference("verdict", "", reference.code, "no response")]
    if reference.ok != kontiki.ok:
        outcomes = ("accepted" if it.ok else it.body.get("message") for it in (reference, kontiki))
        return [Difference("verdict", ", ".join(sorted(causes(reference) | causes(kontiki))), *outcomes)]
    # Upstream's errors with code 500 often have no reason.
    if reference.code != kontiki.code or (not reference.ok and reference.body.get("reason") not in (None, kontiki.body.get("reason"))):
        return [Difference("code", "", *(f"{it.code} {it.body.get('reason')} {it.body.get('message')}" for it in (reference, kontiki)))]
    if not reference.ok:
        warnings = set_differences("warning", reference.warnings, kontiki.warnings) if with_warnings_of_errors else []
        return [*set_differences("field", causes(reference), causes(kontiki)), *warnings]
    in_object = tree_differences(normalized(reference.body), normalized(kontiki.body))
    return [*in_object, *set_differences("warning", reference.warnings, kontiki.warnings)]


def set_differences(aspect, reference, kontiki):
    return [Difference(aspect, item, item in reference, item in kontiki) for item in sorted(reference ^ kontiki)]


class Score:
    def __init__(self, known_file, is_verbose):
        known = yaml.safe_load(known_file.read_text())
        self.excused, self.counted = ([(re.compile(it["match"]), it["why"]) for it in known[part]] for part in ("excused", "counted"))
        self.is_verbose = is_verbose
        self.n_requests = 0
        # Requests by their gravest difference: of those that count, and of all.
        self.levels, self.all_levels = Counter(), Counter()
        # The first line of each request, by reason.
        self.reasons = defaultdict(list)
        self.unlisted = defaultdict(list)

    def add(self, kind, what, found):
        self.n_requests += 1
        levels, reasons = set(), {}
        for difference in found:
            line = f"{kind} | {what} | {difference}"
            if why := next((why for pattern, why in self.excused if pattern.search(line)), None):
                reasons.setdefault(f"not counted: {why}", line)
                continue
            levels.add(difference.level)
            if why := next((why for pattern, why in self.counted if pattern.search(line)), None):
                reasons.setdefault(why, line)
            else:
                self.unlisted[difference.level, kind, difference.aspect, re.sub(r"\[\d+]", "[]", difference.path)].append(line)
        for why, line in reasons.items():
            self.reasons[why].append(line)
        for counter, seen in ((self.levels, levels), (self.all_levels, {difference.level for difference in found})):
            counter.update([level for level in LIMITS if level in seen][:1])

    def print_known(self):
        print("\nKnown differences:")
        for why, lines in sorted(self.reasons.items(), key=lambda item: -len(item[1])):
            print(f"{len(lines):6}  {why}")
            for line in lines if self.is_verbose else ():
                print(f"{'':10}{line}")

    def report_exactly(self):
        """Prints the differences, and returns whether all of them are excused."""
        for lines in self.unlisted.values():
            print("\n".join(lines))
        self.print_known()
        print(f"\nOf {self.n_requests} exchanges with other programs, {self.levels.total()} differ without an excuse.\n")
        return not self.levels

    def report(self):
        """Prints the differences, and returns whether they are within the limits."""
        for (level, *_), lines in sorted(self.unlisted.items(), reverse=True):
            print(f"{'!' if level == GRAVE else ' '}{len(lines):5}  {lines[0]}")
        self.print_known()
        print(f"\nOf {self.n_requests} requests:")
        shares = {level: self.levels[level] / self.n_requests for level in LIMITS}
        for level, limit in LIMITS.items():
            print(f"{self.levels[level]:6}  have {level}: {shares[level]:.3%}, and the limit is {limit:.1%}")
            print(f"{self.all_levels[level]:6}  with those that are not counted: {self.all_levels[level] / self.n_requests:.3%}")
        return all(shares[level] < limit for level, limit in LIMITS.items())
