"""Prints what `scripts/test --changed` selects, and writes the selection as shell variables for run.sh."""

import argparse
import shlex
import textwrap
import tomllib
from collections.abc import Iterable
from pathlib import Path

import workspace
from selection import SIMULATION, SYSTEM_TESTS, Selection, select

ROOT = Path(__file__).resolve().parents[3]
WIDTH = 120


def print_item(title: str, names: Iterable[str] = ()) -> None:
    listed = ", ".join(sorted(names))
    text = f"{title}: {listed}" if listed else title
    print(textwrap.fill(text, WIDTH, initial_indent="  - ", subsequent_indent="    ", break_long_words=False, break_on_hyphens=False))


def print_selection(selection: Selection, n_crates: int) -> None:
    if selection.affect_everything:
        print("Selected:")
        print_item("the full run, because these files can affect any test", selection.affect_everything)
        return
    runs_only_histories = SIMULATION in selection.crates and not selection.runs_whole_simulation

    print("Selected:")
    print_item("rustfmt, clippy and the tests of these crates", selection.crates)
    if runs_only_histories:
        print_item(f"in {SIMULATION}, only the random histories")
    if selection.system_tests:
        print_item(f"in {SYSTEM_TESTS}, only these tests", (f"tests/{name}" for name in selection.system_tests))
    elif SYSTEM_TESTS in selection.crates:
        print_item(f"in {SYSTEM_TESTS}, no tests")
    if selection.lints_scripts:
        print_item("scripts/lint, and the tests of this selection and of the shared target directory")

    print("Left to the full run:")
    if n_crates > len(selection.crates):
        print_item(f"{n_crates - len(selection.crates)} crates that the change does not affect")
    if runs_only_histories:
        print_item(f"the other tests of {SIMULATION}")
    if SYSTEM_TESTS in selection.crates:
        print_item(f"any tests of {SYSTEM_TESTS} that are not listed above")
    if not selection.lints_scripts:
        print_item("scripts/lint")
    print_item("the release files, the tutorials, the built-in runtime, the scenarios, and the dashboard in Chromium")
    if selection.untested:
        print("No selected test runs these changed files; CONTRIBUTING.md names the suite for each kind of change:")
        for path in selection.untested:
            print_item(path)


def shell_variables(selection: Selection) -> str:
    variables = {
        "runs_everything": str(bool(selection.affect_everything)).lower(),
        "lints_scripts": str(selection.lints_scripts).lower(),
        "runs_system_tests": str(bool(selection.system_tests)).lower(),
        "crates": " ".join(sorted(selection.crates)),
        "filterset": selection.filterset(),
    }
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items())


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/test --changed", description="Tests the crates that your changes affect.")
    parser.add_argument("base", nargs="?", metavar="BASE", help="the branch or commit to compare with (default: the upstream branch, or main)")
    parser.add_argument("--dry-run", action="store_true", help="print the selection, and run nothing")
    parser.add_argument("--output", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()

    base, commit = workspace.merge_base(ROOT, args.base)
    changed = workspace.changed_files(ROOT, commit)
    crates = workspace.read_crates(ROOT)
    rules = tomllib.loads((ROOT / ".config/changed.toml").read_text())
    selection = select(changed, crates, workspace.read_sources(ROOT), rules)

    print(f"Files changed since {commit[:8]}, the merge base with {base}: {len(changed)}")
    print_selection(selection, len(crates))
    if args.output and not args.dry_run:
        args.output.write_text(shell_variables(selection))


if __name__ == "__main__":
    main()
