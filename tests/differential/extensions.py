"""Compares the two servers where they deal with other programs: webhooks, aggregated API servers, and reviews.

Unlike the random mutations, these cases are all chosen on purpose. So each difference fails the test, unless known.yaml excuses it.
"""

import aggregation
import reviews
from extension_server import CA, SERVER, issue, serving
from servers import Request
from verdicts import differences
from webhooks import Webhooks


class ExtensionRun:
    def __init__(self, reference, kontiki, score):
        self.reference = reference
        self.kontiki = kontiki
        self.score = score

    def both(self, request):
        return self.reference.send(request), self.kontiki.send(request)

    def create(self, url, manifest):
        for response in self.both(Request("POST", url, manifest)):
            if not response.ok:
                raise RuntimeError(f"failed to create an object at {url}: {response.body}")

    def compare(self, kind, what, request):
        self.judge(kind, what, *self.both(request))

    def judge(self, kind, what, reference, kontiki):
        self.score.add(kind, what, differences(reference, kontiki, with_warnings_of_errors=True))

    def play(self, folder):
        folder.mkdir()
        root = issue(folder, CA)
        with serving(issue(folder, SERVER, root)) as server:
            webhooks = Webhooks(self, folder, server, root)
            webhooks.compare_admission()
            webhooks.compare_reviews()
            webhooks.compare_certificates()
            webhooks.compare_conversion()
            aggregation.compare(self, server)
        reviews.compare_access(self)
        reviews.compare_tokens(self)
