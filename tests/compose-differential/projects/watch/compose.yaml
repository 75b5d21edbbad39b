# Each action of `compose watch`, on a server that reads site/ for each request, and the other files at its start.
services:
  api:
    build: {context: ., args: {BASE: example.test/servers:12}}
    command: python3.11 /app/pages.py
    ports: ["${PORT:-8120}:8000"]
    develop:
      watch:
        - {action: sync, path: site, target: /site, ignore: ["*.tmp"]}
        - {action: sync+restart, path: settings, target: /settings}
        - {action: rebuild, path: app}
  bystander:
    image: example.test/servers:12
    init: true
    command: sleep 1d
