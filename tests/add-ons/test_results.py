import json
import unittest

import results
from table import read_table


class Manual(unittest.TestCase):
    def test_the_table_shows_the_recorded_results(self) -> None:
        shown = results.TABLE.search(results.PAGE.read_text())[0]
        self.assertEqual(shown, results.render(read_table(), json.loads(results.RESULTS.read_text())))
