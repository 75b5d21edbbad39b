//! The terminal at standard input: its raw mode and its size.

use std::io::stdin;

use anyhow::{Context, Result};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use serde_json::json;

/// While this exists, the terminal passes all keys on and echoes none.
pub struct RawTerminal {
    saved: Termios,
}

impl RawTerminal {
    pub fn enter() -> Result<Self> {
        let failed = "failed to set up the terminal (use -T to run without one)";
        let saved = tcgetattr(stdin()).context(failed)?;
        let mut raw = saved.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Drain, &raw).context(failed)?;
        Ok(Self { saved })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // This only fails if the terminal is gone.
        let _ = tcsetattr(stdin(), OptionalActions::Drain, &self.saved);
    }
}

/// The terminal's size as the API takes it.
pub fn size() -> Option<String> {
    let size = tcgetwinsize(stdin()).ok()?;
    Some(json!({"Width": size.ws_col, "Height": size.ws_row}).to_string())
}
