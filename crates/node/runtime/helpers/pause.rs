//! The pause program: holds a pod's namespaces and does nothing, not even allocate.
//!
//! `build.rs` compiles it statically and the agent embeds it, so that no helper image has to be
//! pulled. It has to be stopped with SIGKILL, because it is process 1 and has no signal handlers.
//!
//! In a pod with a shared pid namespace, processes that lose their parent become children of this
//! one. Because it ignores SIGCHLD, the kernel removes them when they end, and no zombies pile up.

/// Linux's number of the signal, on all architectures that Docker Engine runs on.
const SIGCHLD: i32 = 17;
/// The C library's `SIG_IGN`.
const IGNORE: usize = 1;

unsafe extern "C" {
    /// Part of the C library, which the standard library links anyway.
    fn signal(number: i32, handler: usize) -> usize;
}

fn main() {
    // SAFETY: no function of ours becomes a handler, and no other thread runs.
    unsafe { signal(SIGCHLD, IGNORE) };
    loop {
        std::thread::park();
    }
}
