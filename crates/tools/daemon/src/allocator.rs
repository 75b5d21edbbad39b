//! Sets up the memory allocator of a long-running process.

use tikv_jemalloc_ctl::{background_thread, max_background_threads};

/// Starts the allocator's background thread, which returns freed memory to the kernel. Without that
/// thread, an idle arena returns nothing, so the process would keep the memory of its last busy
/// period, such as a backup. Call it once logging has started.
pub fn purge_memory_in_background() {
    let started = max_background_threads::write(1).and_then(|()| background_thread::write(true));
    if let Err(error) = started {
        tracing::warn!(
            %error,
            "failed to start the allocator's thread. This process may use more memory."
        );
    }
}
