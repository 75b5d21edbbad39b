//! The terminal at standard input, controlled through `stty`, which every Linux system has.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::json;

/// While this exists, the terminal passes all keys on and echoes none.
pub struct RawTerminal {
    saved: String,
}

impl RawTerminal {
    pub fn enter() -> Result<Self> {
        let failed = "failed to set up the terminal; use -T to run without one";
        let saved = stty(&["-g"]).context(failed)?;
        stty(&["raw", "-echo"]).context(failed)?;
        Ok(Self { saved })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // This only fails if the terminal is gone.
        let _ = stty(&[&self.saved]);
    }
}

/// The terminal's size as the API takes it.
pub fn size() -> Option<String> {
    let size = stty(&["size"]).ok()?;
    let (rows, columns) = size.split_once(' ')?;
    let (rows, columns): (u16, u16) = (rows.parse().ok()?, columns.parse().ok()?);
    Some(json!({"Width": columns, "Height": rows}).to_string())
}

fn stty(args: &[&str]) -> Result<String> {
    let output = Command::new("stty").args(args).stdin(Stdio::inherit()).output();
    let output = output.context("cannot run stty")?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
