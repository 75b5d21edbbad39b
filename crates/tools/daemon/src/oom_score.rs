//! Protects a long-running process from the kernel's OOM killer, as a kubelet protects itself.
//!
//! The process sets its own OOM score adjustment instead of relying on its systemd unit, because an
//! upgrade does not replace units. Containers do not inherit the adjustment, because the engine
//! starts them with their own value.

use std::path::Path;
use std::{fs, io};

/// The kubelet's adjustment. With -1000, a process that exceeds its cgroup's limit would hang
/// instead of being killed and restarted.
const PROTECTED: i32 = -999;

/// Makes the OOM killer choose this process last. Call it once logging has started.
pub fn protect_from_oom_killer() {
    if let Err(error) = lower_adjustment(Path::new("/proc/self/oom_score_adj")) {
        tracing::info!(
            %error,
            "cannot protect this process from the OOM killer without the capability \
             CAP_SYS_RESOURCE"
        );
    }
}

/// Keeps an adjustment that is already negative, because an administrator has chosen it.
fn lower_adjustment(file: &Path) -> io::Result<()> {
    let text = fs::read_to_string(file)?;
    let adjustment: i32 = text.trim().parse().map_err(io::Error::other)?;
    if adjustment < 0 {
        return Ok(());
    }
    fs::write(file, PROTECTED.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses a plain file, because tests seldom have the capability to lower the real adjustment.
    #[test]
    fn adjustment_is_lowered_unless_it_is_negative_already() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (initial, expected) in [("0\n", "-999"), ("200\n", "-999"), ("-500\n", "-500")] {
            fs::write(&file, initial).unwrap();
            lower_adjustment(file.path()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap().trim(), expected);
        }
    }
}
