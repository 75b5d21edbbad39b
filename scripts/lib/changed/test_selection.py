"""Tests the selection on a small made-up workspace, and checks that the real rules name tests that exist."""

import tomllib
import unittest
from pathlib import Path

from selection import Selection, has_tests, select
from workspace import Crate, read_sources

ROOT = Path(__file__).resolve().parents[3]
RULES = tomllib.loads((ROOT / ".config/changed.toml").read_text())
CONTROLLER = "crates/control-plane/controllers/src/workloads/job.rs"
SMOKE_TESTS = {"cluster/getting_started", "node/rolling_update"}


def crate(name: str, directory: str, uses: str = "", tests_use: str = "") -> Crate:
    return Crate(name, directory, frozenset(uses.split()), frozenset(tests_use.split()))


CRATES = [
    crate("state", "crates/store/state"),
    crate("controllers", "crates/control-plane/controllers", "state"),
    crate("server", "crates/bin/server", "controllers"),
    crate("kontiki", "crates/bin/kontiki", "server manual"),
    crate("manual", "crates/base/manual"),
    crate("agent", "crates/node/agent", "manual", tests_use="controllers"),
    crate("agent-images", "crates/node/agent-images", "agent"),
    crate("kontiki-tests", "tests", "server"),
    crate("kontiki-sim", "tests/sim", "controllers"),
    crate("kontiki-tidy", "tests/tidy"),
]
SOURCES = {
    "crates/base/manual/build.rs": 'const PAGES: &str = "../../../docs";',
    "crates/node/agent-images/src/lib.rs": 'include_str!("../../../../tests/golden/record.json")',
    "tests/cluster/main.rs": "",
    "tests/cluster/helper.rs": "",
    "tests/cluster/apply.rs": "",
    "tests/cluster/apply/prune.rs": "#[tokio::test]",
    "tests/cluster/install.rs": '#[test] repo_root().join("cluster-configs")',
    "tests/node/main.rs": "",
    "tests/node/isolated/idle.rs": "#[test]",
    "tests/sim/main.rs": "#[test]",
}


def after(*changed: str) -> Selection:
    return select(list(changed), CRATES, SOURCES, RULES)


class SelectionTest(unittest.TestCase):
    def test_tidy_runs_even_without_a_change(self) -> None:
        self.assertEqual(after().filterset(), "package(=kontiki-tidy)")

    def test_controller_selects_its_dependents_and_the_smoke_tests(self) -> None:
        selection = after(CONTROLLER)
        # Only the tests of `agent` use the controllers, so `agent-images` is not affected.
        self.assertEqual(selection.crates, {"controllers", "server", "kontiki", "agent", "kontiki-tests", "kontiki-sim", "kontiki-tidy"})
        self.assertEqual(selection.system_tests, SMOKE_TESTS)
        self.assertFalse(selection.lints_scripts)
        self.assertIn("(package(=kontiki-sim) & test(/^every_history/))", selection.filterset())
        self.assertNotIn("package(=kontiki-tests)", selection.filterset())

    def test_area_adds_its_tests(self) -> None:
        self.assertEqual(after("crates/control-plane/controllers/src/workloads/cron_job.rs").system_tests, SMOKE_TESTS | {"node/cron"})

    def test_store_selects_the_whole_simulation(self) -> None:
        self.assertIn("package(=kontiki-sim)", after("crates/store/state/src/lib.rs").filterset().split(" | "))

    def test_file_belongs_to_the_innermost_crate(self) -> None:
        self.assertEqual(after("tests/sim/world.rs").crates, {"kontiki-sim", "kontiki-tidy"})

    def test_directory_is_not_confused_with_a_longer_name(self) -> None:
        self.assertNotIn("agent", after("crates/node/agent-images/src/lib.rs").crates)

    def test_integration_test_selects_only_its_crate(self) -> None:
        self.assertEqual(after("crates/store/state/tests/golden/main.rs"), Selection(crates={"state", "kontiki-tidy"}))

    def test_system_test_selects_its_module(self) -> None:
        self.assertEqual(after("tests/cluster/apply/prune.rs").system_tests, {"cluster/apply"})
        self.assertEqual(
            after("tests/node/isolated/idle.rs").filterset(),
            "package(=kontiki-tidy) | (binary_id(=kontiki-tests::node) & test(/^isolated::idle::/))",
        )

    def test_helper_or_data_selects_its_whole_program(self) -> None:
        for path in ["tests/cluster/helper.rs", "tests/cluster/main.rs", "tests/cluster/provider.mjs"]:
            self.assertEqual(after(path, "tests/cluster/apply.rs").system_tests, {"cluster"}, path)

    def test_shared_helper_selects_all_programs(self) -> None:
        self.assertEqual(after("tests/support/lib.rs").system_tests, {"cluster", "node"})

    def test_file_outside_the_crates_selects_its_readers(self) -> None:
        self.assertIn("agent-images", after("tests/golden/record.json").crates)
        self.assertEqual(after("cluster-configs/agent.toml").system_tests, {"cluster/install"})

    def test_page_selects_its_readers_without_their_dependents(self) -> None:
        self.assertEqual(after("docs/start/laptop.md"), Selection(crates={"manual", "kontiki", "kontiki-tidy"}))

    def test_script_is_linted_and_reported_as_untested(self) -> None:
        for path in ["scripts/checks/drill", "tests/drill/outage.py"]:
            self.assertEqual(after(path), Selection(lints_scripts=True, untested=[path]))

    def test_only_the_root_manifest_affects_everything(self) -> None:
        self.assertEqual(after(CONTROLLER, "Cargo.toml").affect_everything, ["Cargo.toml"])
        self.assertEqual(after("crates/node/agent/Cargo.toml").affect_everything, [])

    def test_rules_name_tests_that_exist(self) -> None:
        sources = read_sources(ROOT)
        names = {name for area in RULES["area"] for name in area["tests"]}
        self.assertEqual([name for name in sorted(names) if not has_tests(name, sources)], [])
