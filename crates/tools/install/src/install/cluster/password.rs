//! Asks the user for the password of sudo on another machine.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};

use anyhow::{Context as _, Result};
use rustix::termios::{self, LocalModes, OptionalActions};

use super::destination::Destination;

/// Reads a line from the terminal without showing it.
pub fn ask(destination: &Destination) -> Result<String> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty").ok().context(
        "sudo needs a password, and there is no terminal to ask for it. Log in as root, or let \
         this user run sudo without a password.",
    )?;
    let visible = termios::tcgetattr(&terminal)?;
    let mut hidden = visible.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.local_modes.insert(LocalModes::ECHONL);
    termios::tcsetattr(&terminal, OptionalActions::Now, &hidden)?;
    let mut line = String::new();
    let outcome = write!(terminal, "Password for sudo on {destination}: ")
        .and_then(|()| BufReader::new(&terminal).read_line(&mut line));
    termios::tcsetattr(&terminal, OptionalActions::Now, &visible)?;
    outcome.context("cannot read the password")?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
