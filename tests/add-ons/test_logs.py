import unittest

from logs import unexpected_errors

REFUSAL = 'E0104 reflector.go:205] "Failed to watch" err="pods is forbidden: User \\"operator\\" cannot list resource \\"pods\\""'
INVALID = '{"level":"error","error":"Service \\"db-rw\\" is invalid: spec.ports: Required value"}'
CONFLICT = 'Operation cannot be fulfilled on pods "db-1": the object has been modified'


class UnexpectedErrors(unittest.TestCase):
    def test_refusals_are_found_and_conflicts_are_not(self) -> None:
        self.assertEqual(unexpected_errors(f"{REFUSAL}\n{CONFLICT}\n{INVALID}\n", []), [REFUSAL, INVALID])

    def test_an_expected_error_hides_only_its_own_lines(self) -> None:
        self.assertEqual(unexpected_errors(f"{REFUSAL}\n{INVALID}\n", ["cannot list resource"]), [INVALID])
