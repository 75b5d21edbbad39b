subject: db
listens: {db: 5432, shop: 8000}
folders: {db: [/database]}
requests:
  query: {port: 8102, send: ""}
commands:
  exec db psql -h /tmp -d postgres -Atc 'select count(*) > 0 from migrations': 0
  run --rm --no-deps migrate psql -c 'select * from missing': 1
expected:
  query from *: "{edit}-{version}|<shop>|* migrations"
  "db: state": running, healthy
  "migrate: state": exited with 0
