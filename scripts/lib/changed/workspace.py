"""Asks git which files have changed, and asks cargo and the Rust sources what depends on them. All paths are relative to the root."""

import json
import os
import posixpath
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# Tried in this order if the user names no base.
DEFAULT_BASES = ["@{upstream}", "main", "origin/main"]
# A string literal with a path that leaves its directory, as in `include_str!("../../a.md")`.
RELATIVE_PATH = re.compile(r'"/?(\.\./[^"\s]*\w)/?"')
PATH_FROM_ROOT = re.compile(r'\brepo_root\(\)\s*\.join\("([^"]+)"\)')


@dataclass(frozen=True)
class Crate:
    name: str
    directory: str
    # The crates that this crate is built with, including those for its build script.
    dependencies: frozenset[str] = frozenset()
    dev_dependencies: frozenset[str] = frozenset()


def git(root: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout


def merge_base(root: Path, base: str | None) -> tuple[str, str]:
    """Returns the name of the base, and the last commit that HEAD shares with it."""
    for name in [base] if base else DEFAULT_BASES:
        result = subprocess.run(["git", "merge-base", "HEAD", name], cwd=root, check=False, capture_output=True, text=True)
        if result.returncode == 0:
            return name, result.stdout.strip()
    if base:
        raise SystemExit(f"cannot compare with {base}: it is not a branch or commit that shares history with HEAD")
    raise SystemExit("found neither an upstream branch nor a branch named main. Name the base: scripts/test --changed BASE")


def changed_files(root: Path, commit: str) -> list[str]:
    """Includes uncommitted, untracked and deleted files. A renamed file counts under both names."""
    tracked = git(root, "diff", "--name-only", "--no-renames", "-z", commit, "--")
    untracked = git(root, "ls-files", "--others", "--exclude-standard", "-z")
    return sorted(set((tracked + untracked).split("\0")) - {""})


def read_crates(root: Path) -> list[Crate]:
    command = [os.environ.get("CARGO", "cargo"), "metadata", "--format-version", "1", "--no-deps", "--offline"]
    return parse_metadata(json.loads(subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE).stdout))


def parse_metadata(metadata: dict[str, Any]) -> list[Crate]:
    crates = []
    for package in metadata["packages"]:
        directory = Path(package["manifest_path"]).parent.relative_to(metadata["workspace_root"])
        dependencies = frozenset(it["name"] for it in package["dependencies"] if it["kind"] != "dev")
        dev_dependencies = frozenset(it["name"] for it in package["dependencies"] if it["kind"] == "dev")
        crates.append(Crate(package["name"], directory.as_posix(), dependencies, dev_dependencies))
    return crates


def read_sources(root: Path) -> dict[str, str]:
    """Returns the text of each Rust file."""
    paths = git(root, "ls-files", "--cached", "--others", "--exclude-standard", "-z", "*.rs").split("\0")
    return {path: (root / path).read_text() for path in paths if (root / path).is_file()}


def is_within(path: str, directory: str) -> bool:
    return path == directory or path.startswith(f"{directory}/")


def owner(path: str, crates: list[Crate]) -> Crate | None:
    """Returns the innermost crate whose directory contains the file."""
    return max((it for it in crates if is_within(path, it.directory)), key=lambda it: len(it.directory), default=None)


def paths_read_by(source: str, text: str, crate: Crate) -> set[str]:
    """Returns the files and directories that a Rust file includes or opens by a literal path. Cargo's metadata does not list them."""
    paths = set(PATH_FROM_ROOT.findall(text))
    for relative in RELATIVE_PATH.findall(text):
        # `include_str!` starts from the source file, while build scripts and tests start from the crate.
        for start in (posixpath.dirname(source), crate.directory):
            paths.add(posixpath.normpath(f"{start}/{relative}"))
    return paths


def with_dependents(names: set[str], crates: list[Crate]) -> set[str]:
    """Adds each crate that is built or tested with one of these crates."""
    rebuilt = set(names)
    while added := {it.name for it in crates if it.dependencies & rebuilt} - rebuilt:
        rebuilt |= added
    # A dev-dependency only affects the tests of a crate, so the search does not continue from there.
    return rebuilt | {it.name for it in crates if it.dev_dependencies & rebuilt}
