subject: api
listens: {api: 8000, balancer: 80}
requests:
  page: {port: 8104, times: 3}
commands:
  exec --index 3 api cat /app/version: 0
expected:
  page from *: 200 {edit} version {version} at <api> * | 200 {edit} version {version} * | 200 {edit} version {version} *
  "api: state": running | running | running
expected_without_subject:
  page from *: 503 *
