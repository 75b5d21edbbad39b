"""Answers with the current files of /site, and with the greeting and the version that it has found at its start."""

from pathlib import Path

import api

SITE = Path("/site")
GREETING = Path("/settings/greeting").read_text()


class Handler(api.Handler):
    def text(self) -> str:
        files = sorted(str(file.relative_to(SITE)) for file in SITE.rglob("*") if file.is_file())
        return f"files {' '.join(files)}, page {(SITE / 'page').read_text()} greeting {GREETING} version {api.VERSION}"


api.serve(Handler)
