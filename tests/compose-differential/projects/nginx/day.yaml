subject: api
listens: {api: 8000, web: 80}
folders: {api: [/uploads]}
requests:
  page: {port: 8101}
expected:
  page from localhost: 200 {edit} version {version} at <api> for <web> on behalf of <machine>
  page from the LAN: 200 {edit} version {version} at <api> for <web> on behalf of <neighbour>
expected_without_subject:
  page from *: 503 upstream is down
  "web: name api": does not resolve
