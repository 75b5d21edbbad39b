"""Tests the search for changed files on a temporary git repository, and the reading of cargo's metadata."""

import tempfile
import unittest
from pathlib import Path

from workspace import Crate, changed_files, git, merge_base, parse_metadata


class ChangedFilesTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        git(self.root, "init", "--quiet", "--initial-branch", "main")
        self.commit("edited", "renamed", "deleted", "unchanged")
        git(self.root, "switch", "--quiet", "--create", "work")

    def commit(self, *names: str) -> None:
        for name in names:
            (self.root / name).write_text(name)
        git(self.root, "add", "--all")
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        git(self.root, *identity, "commit", "--quiet", "--no-gpg-sign", "--message", "Change files")

    def changed(self, base: str | None = None) -> list[str]:
        return changed_files(self.root, merge_base(self.root, base)[1])

    def test_every_kind_of_change_counts(self) -> None:
        self.commit("committed")
        git(self.root, "mv", "renamed", "new name")
        (self.root / "deleted").unlink()
        (self.root / "edited").write_text("new text")
        (self.root / "untracked").touch()
        self.assertEqual(self.changed(), ["committed", "deleted", "edited", "new name", "renamed", "untracked"])

    def test_later_commits_of_the_base_do_not_count(self) -> None:
        self.commit("ours")
        git(self.root, "switch", "--quiet", "main")
        self.commit("theirs")
        git(self.root, "switch", "--quiet", "work")
        self.assertEqual(self.changed(), ["ours"])

    def test_upstream_is_preferred_to_main_unless_a_base_is_named(self) -> None:
        self.commit("pushed")
        git(self.root, "branch", "shared")
        git(self.root, "branch", "--quiet", "--set-upstream-to", "shared")
        self.commit("local")
        self.assertEqual(self.changed(), ["local"])
        self.assertEqual(self.changed("main"), ["local", "pushed"])

    def test_unknown_base_is_an_error(self) -> None:
        with self.assertRaisesRegex(SystemExit, "cannot compare with mian"):
            self.changed("mian")


class MetadataTest(unittest.TestCase):
    def test_build_dependencies_count_as_dependencies(self) -> None:
        dependencies = [{"name": "a", "kind": None}, {"name": "b", "kind": "build"}, {"name": "c", "kind": "dev"}]
        package = {"name": "x", "manifest_path": "/clone/crates/x/Cargo.toml", "dependencies": dependencies}
        crates = parse_metadata({"workspace_root": "/clone", "packages": [package]})
        self.assertEqual(crates, [Crate("x", "crates/x", frozenset({"a", "b"}), frozenset({"c"}))])
