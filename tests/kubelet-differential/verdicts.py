"""Compares the facts of the two nodes, and sorts the differences into known and new ones."""

import re
from collections import defaultdict
from pathlib import Path

import yaml

ABSENT = "(absent)"
MAX_PODS_SHOWN = 3


class Score:
    def __init__(self, known_file: Path, runtime: str) -> None:
        self.known = [entry for entry in yaml.safe_load(known_file.read_text()) if entry.get("runtime", runtime) == runtime]
        self.n_pods = self.n_facts = self.n_differing = 0
        self.failures: list[str] = []
        # The pods that show each difference, by the index of its known entry.
        self.differences: dict[int | None, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))

    def add(self, pod: str, kubelet: dict[str, str], agent: dict[str, str]) -> None:
        self.n_pods += 1
        failures = [f"{pod} on the {name}: {it['failure']}" for name, it in (("kubelet", kubelet), ("agent", agent)) if "failure" in it]
        self.failures += failures
        for key in () if failures else kubelet.keys() | agent.keys():
            self.n_facts += 1
            if kubelet.get(key) == agent.get(key):
                continue
            self.n_differing += 1
            line = f"{key}: kubelet {kubelet.get(key, ABSENT)}, Kontiki {agent.get(key, ABSENT)}"
            index = next((index for index, entry in enumerate(self.known) if re.search(entry["match"], f"{pod} | {line}")), None)
            # Without the names of containers, a difference that many pods show is printed once.
            line = re.sub(r"^\[[\w-]+\] |(?<=Statuses)\[[\w-]+\]|(?<=ontainers)\{[\w-]+\}", "", line)
            self.differences[index][line].add(pod)

    def show(self, index: int | None, verbose: bool) -> None:
        """Of the lines that differ only in paths and numbers, prints the first, unless `verbose`."""
        groups: dict[str, list[str]] = defaultdict(list)
        for line in sorted(self.differences[index]):
            groups[line if verbose else re.sub(r'/[^ ":]*|\d[\d, ]*| -> [^"]*', "", line)].append(line)
        for line, *similar in groups.values():
            pods = self.differences[index][line]
            more = f" and {len(pods) - MAX_PODS_SHOWN} more" if len(pods) > MAX_PODS_SHOWN else ""
            print(f"  {', '.join(sorted(pods)[:MAX_PODS_SHOWN])}{more} | {line}" + (f" ({len(similar)} similar)" if similar else ""))

    def report(self, is_complete: bool, verbose: bool) -> bool:
        """Only a run of all pods can tell that a known difference no longer occurs."""
        occurring = [index for index in range(len(self.known)) if self.differences[index]]
        for index in occurring if verbose else ():
            print(f"known: {self.known[index]['why']}")
            self.show(index, verbose)
        if self.differences[None]:
            print("new differences:")
            self.show(None, verbose)
        for failure in self.failures:
            print(f"FAILED {failure}")
        stale = [entry for index, entry in enumerate(self.known) if index not in occurring and is_complete and not self.failures]
        for entry in stale:
            print(f"no longer occurs, so remove it from known.yaml: {entry['why']}")
        print(
            f"{self.n_pods} pods, {self.n_facts} values compared, {self.n_differing} differ: {len(occurring)} known differences, "
            f"{len(self.differences[None])} new, {len(stale)} no longer occur; {len(self.failures)} pods could not be observed"
        )
        return not (self.differences[None] or self.failures or stale)
