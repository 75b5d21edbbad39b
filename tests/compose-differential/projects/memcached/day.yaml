subject: cache
taken_port: 8106
listens: {cache: 11211}
names: {shop_cache: 11211, sessions: 11211, cache.internal: 11211, linked: 11211, client: 1}
requests:
  public: {port: 8106, send: &store "set key 0 0 5\r\nvalue\r\nget key\r\nquit\r\n"}
  private: {port: 8116, send: *store}
commands:
  up -d --wait: 0
expected:
  public from *: STORED VALUE key 0 5 value END
  private from localhost: STORED VALUE key 0 5 value END
  private from the LAN: refused
  "cache: state": running, healthy
  "client: name linked": connects
expected_without_subject:
  p* from *: refused
