//! The first step of a traffic process: it lets go of what it has inherited from the agent.

use std::io;
use std::os::fd::{AsFd as _, RawFd};
use std::os::unix::net::UnixListener;

/// Leaves the agent's session, and returns the socket that the agent has passed as standard input.
/// Call this before the process opens any file.
pub fn detach() -> io::Result<UnixListener> {
    // The agent's own descriptors are closed by `exec`, but not those that it has inherited, such
    // as the lock or the pipe of a script.
    let inherited: Vec<RawFd> = std::fs::read_dir("/proc/self/fd")?
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    for descriptor in inherited.into_iter().filter(|it| *it > nix::libc::STDERR_FILENO) {
        // Closing fails for the descriptor of the directory listing, which is closed already.
        let _ = nix::unistd::close(descriptor);
    }
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    if listener.local_addr().is_err() {
        return Err(io::Error::other("only an agent can start the traffic process"));
    }
    nix::unistd::setsid()?;
    nix::sys::prctl::set_name(c"kontiki-traffic")?;
    Ok(listener)
}
