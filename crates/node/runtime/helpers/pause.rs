//! The pause program: holds a pod's namespaces and does nothing, not even allocate.
//!
//! `build.rs` compiles it statically and the agent embeds it, so that no helper image has to be
//! pulled.
//!
//! As process 1, it only gets the signals for which it has a handler, and SIGKILL. It handles
//! SIGTERM, because systemd would otherwise delay a shutdown by 90 seconds if the agent has left
//! a sandbox running.
//!
//! In a pod with a shared pid namespace, processes that lose their parent become children of this
//! one. Because it ignores SIGCHLD, the kernel removes them when they end, and no zombies pile up.

// Linux's numbers of the signals, on all architectures that Docker Engine runs on.
const SIGTERM: i32 = 15;
const SIGCHLD: i32 = 17;
/// The C library's `SIG_IGN`.
const IGNORE: usize = 1;

unsafe extern "C" {
    /// Part of the C library, which the standard library links anyway.
    fn signal(number: i32, handler: usize) -> usize;
    safe fn _exit(code: i32) -> !;
}

extern "C" fn end(_signal: i32) {
    _exit(0);
}

fn main() {
    // SAFETY: the handler only calls `_exit`, which is async-signal-safe.
    unsafe { signal(SIGTERM, end as *const () as usize) };
    // SAFETY: no function of ours becomes a handler, and no other thread runs.
    unsafe { signal(SIGCHLD, IGNORE) };
    loop {
        std::thread::park();
    }
}
