subject: server
listens: {server: 8000, always: 8000}
files: [runs/default, runs/never, runs/retried, runs/always]
requests:
  page: {port: 8108, send: "GET /version HTTP/1.0\r\n\r\n"}
commands:
  exec default true: 1
expected:
  page from *: 200 {version}
  "default: state": exited with 3
  "never: state": exited with 0
  "retried: state": exited with 4
  "always: state": running
expected_without_subject:
  page from *: refused
  "server: state": exited with 143
