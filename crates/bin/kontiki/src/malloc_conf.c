// jemalloc's settings (docs/design/dependencies.md): few arenas, as a replica has few busy threads, and freed memory goes back to
// the kernel after two seconds. jemalloc reads this variable before `main`, and the environment's MALLOC_CONF overrides it.
//
// It is defined in C because exporting a symbol from Rust is unsafe code, and not in `.cargo/config.toml` because
// `cargo install --git` does not read that file.
const char *malloc_conf = "narenas:4,dirty_decay_ms:2000,muzzy_decay_ms:0";
