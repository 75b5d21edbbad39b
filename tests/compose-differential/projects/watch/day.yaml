subject: api
watches: true
listens: {api: 8000}
requests:
  page: {port: 8120}
expected: {}
