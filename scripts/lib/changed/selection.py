"""Decides which crates and tests a set of changed files affects, by the rules in .config/changed.toml."""

from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any

from workspace import Crate, is_within, owner, paths_read_by, with_dependents

BINARY = "kontiki"
SIMULATION = "kontiki-sim"
TIDY = "kontiki-tidy"
# The crate in tests/. Each of its test programs has a directory with a main.rs.
SYSTEM_TESTS = "kontiki-tests"


@dataclass
class Selection:
    # The changed files that require the full run. If there are any, the other fields are not filled in.
    affect_everything: list[str] = field(default_factory=list)
    # The crates to format, lint and test. Only a part of the tests may run for SIMULATION and SYSTEM_TESTS.
    crates: set[str] = field(default_factory=lambda: {TIDY})
    # Test programs or modules of SYSTEM_TESTS, such as "cluster" or "node/isolated/traffic".
    system_tests: set[str] = field(default_factory=set)
    runs_whole_simulation: bool = False
    lints_scripts: bool = False
    # The changed files that belong to no crate, and that no Rust file reads.
    untested: list[str] = field(default_factory=list)

    def filterset(self) -> str:
        """Returns the selected tests in nextest's filter language."""
        filters = []
        for crate in sorted(self.crates - {SYSTEM_TESTS}):
            if crate == SIMULATION and not self.runs_whole_simulation:
                filters.append(f"(package(={crate}) & test(/^every_history/))")
            else:
                filters.append(f"package(={crate})")
        for name in sorted(self.system_tests):
            program, *modules = name.split("/")
            prefix = "".join(f"{module}::" for module in modules)
            binary = f"binary_id(={SYSTEM_TESTS}::{program})"
            filters.append(f"({binary} & test(/^{prefix}/))" if modules else binary)
        return " | ".join(filters)


def matches(path: str, patterns: list[str]) -> bool:
    return any(fnmatchcase(path, pattern) for pattern in patterns)


def has_tests(name: str, sources: dict[str, str]) -> bool:
    """Whether a program or module of SYSTEM_TESTS, or one of its submodules, defines a test."""
    texts = (text for path, text in sources.items() if is_within(path.removesuffix(".rs"), f"tests/{name}"))
    return any("#[test]" in text or "#[tokio::test" in text for text in texts)


def system_tests_in(path: str, sources: dict[str, str]) -> set[str]:
    """Returns the programs or modules of SYSTEM_TESTS to run after a change to this file below tests/."""
    programs = {it.split("/")[1] for it in sources if fnmatchcase(it, "tests/*/main.rs") and it.count("/") == 2} - {"sim", "tidy"}
    if path == "tests/Cargo.toml" or is_within(path, "tests/support"):
        return programs
    parts = path.removesuffix(".rs").split("/")[1:]
    if parts[0] not in programs:
        return set()
    # The module `isolated` only groups other modules.
    module = "/".join(parts[:3] if parts[1] == "isolated" else parts[:2])
    # Any test of the program may use main.rs, a helper or a data file.
    return {module if parts[1] != "main" and has_tests(module, sources) else parts[0]}


def select(changed: list[str], crates: list[Crate], sources: dict[str, str], rules: dict[str, Any]) -> Selection:
    """`sources` has the text of each Rust file, and `rules` the content of .config/changed.toml."""
    selection = Selection(affect_everything=[path for path in changed if matches(path, rules["everything"])])
    if selection.affect_everything:
        return selection

    reads = {source: paths_read_by(source, text, crate) for source, text in sources.items() if (crate := owner(source, crates))}
    changed_libraries = set()

    def add(path: str) -> bool:
        """Selects what a change to this file affects. Returns whether the file belongs to any Rust tests."""
        crate = owner(path, crates)
        if crate is None:
            return False
        if crate.name == SYSTEM_TESTS:
            names = system_tests_in(path, sources)
            selection.system_tests |= names
            return bool(names)
        selection.crates.add(crate.name)
        # Neither other crates nor the binary contain the integration tests of a crate.
        if not is_within(path, f"{crate.directory}/tests"):
            changed_libraries.add(crate.name)
            selection.runs_whole_simulation |= matches(path, rules["whole-simulation"])
            for area in rules["area"]:
                if matches(path, area["paths"]):
                    selection.system_tests.update(area["tests"])
        return True

    for path in changed:
        selection.lints_scripts |= matches(path, rules["linted"])
        readers = [source for source, targets in reads.items() if any(is_within(path, target) for target in targets)]
        if path.endswith(".md"):
            # A page cannot break the dependents of a crate that embeds it. A test of BINARY parses the commands on all pages.
            selection.crates |= {BINARY} | {crate.name for it in [path, *readers] if (crate := owner(it, crates))}
            continue
        # A change to a file counts as a change to each Rust file that reads it.
        are_tested = [add(it) for it in [path, *readers]]
        if not any(are_tested):
            selection.untested.append(path)

    selection.crates |= with_dependents(changed_libraries, crates)
    if selection.system_tests:
        selection.crates.add(SYSTEM_TESTS)
    # A whole program includes its modules.
    selection.system_tests = {it for it in selection.system_tests if "/" not in it or it.split("/")[0] not in selection.system_tests}
    return selection
