"""Tests the verdicts of scripts/conformance, which must not let an unexplained result pass."""

import unittest

from known import Known
from suite import Result, State, result_of

DOCUMENT = {
    "groups": [],
    "left out": [{"why": "needs SSH", "match": "SSH"}],
    "skipped": [{"why": "needs a cloud", "message": "Only supported for providers"}],
    "failed": [
        {"why": "differs", "match": "^quota", "message": "timed out"},
        {"why": "Docker lacks it", "match": "^users", "runtime": "docker"},
        {"why": "needs cgroup v2", "match": "^resize", "varies": True},
    ],
}


class Verdicts(unittest.TestCase):
    known = Known(DOCUMENT, "builtin")

    def test_a_failure_needs_a_rule_for_its_name_message_and_runtime(self) -> None:
        self.assertIsNone(self.known.problem("quota", Result(State.FAILED, "timed out")))
        self.assertEqual(self.known.problem("quota", Result(State.FAILED, "forbidden")), "failed")
        self.assertEqual(self.known.problem("other", Result(State.FAILED, "timed out")), "failed")
        self.assertEqual(self.known.problem("users", Result(State.FAILED)), "failed")
        self.assertIsNone(Known(DOCUMENT, "docker").problem("users", Result(State.FAILED)))

    def test_a_skip_needs_a_rule(self) -> None:
        self.assertIsNone(self.known.problem("other", Result(State.SKIPPED, "Only supported for providers [gce]")))
        self.assertEqual(self.known.problem("other", Result(State.SKIPPED, "Requires two nodes")), "skipped")

    def test_no_rule_excuses_a_conformance_test_from_running(self) -> None:
        self.assertEqual(self.known.why_left_out("SSH"), "needs SSH")
        self.assertIsNone(self.known.why_left_out("SSH [Conformance]"))
        self.assertEqual(self.known.problem("a [Conformance]", Result(State.SKIPPED, "Only supported for providers")), "skipped")

    def test_a_listed_failure_must_occur_unless_it_varies(self) -> None:
        self.assertIsNotNone(self.known.problem("quota", Result(State.PASSED)))
        self.assertIsNone(self.known.problem("resize", Result(State.PASSED)))

    def test_a_test_that_did_not_end_is_a_problem(self) -> None:
        for spec in [{"State": "skipped"}, {"State": "interrupted"}]:
            self.assertEqual(self.known.problem("other", result_of(spec)), "not tried")

    def test_a_panic_or_timeout_is_a_failure(self) -> None:
        for state in ["failed", "panicked", "timedout", "aborted"]:
            self.assertEqual(result_of({"State": state}).state, State.FAILED)

    def test_a_rule_must_select_something(self) -> None:
        with self.assertRaises(SystemExit):
            Known(DOCUMENT | {"failed": [{"why": "anything"}]}, "docker")
