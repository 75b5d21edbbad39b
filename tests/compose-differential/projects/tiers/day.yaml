subject: api
# The proxy's port 81 is not published. Its port 80 is open to everybody.
listens: {proxy: 81, api: 8000, store: 6379, reports: 8000}
requests:
  page: {port: 8107}
expected:
  page from *: 200 {edit} version {version} at <api> for <proxy> on behalf of *
  "api: name store": connects
  "api: address of the neighbour": connects
  "api: address of reports": does not connect
  "proxy: name store": does not resolve
  "proxy: address of store": does not connect
  "store: address of the neighbour": does not connect
  "batch: address of *": does not connect
expected_without_subject:
  page from *: 503 upstream is down
