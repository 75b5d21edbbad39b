//! `kontiki completion SHELL`: to be sourced by a shell, as kubectl's.

use anyhow::Result;
use clap::CommandFactory as _;

use super::Cli;

/// Print what a shell needs to complete commands and flags: `source <(kontiki completion bash)`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Which shell
    shell: clap_complete::Shell,
}

/// Prints it.
pub fn run(args: &Args) -> Result<()> {
    print!("{}", script(args.shell)?);
    Ok(())
}

fn script(shell: clap_complete::Shell) -> Result<String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "kontiki", &mut script);
    Ok(String::from_utf8(script)?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_is_completed() {
        let script = super::script(clap_complete::Shell::Bash).unwrap();
        for word in ["snapshot", "--data-dir", "explain"] {
            assert!(script.contains(word), "{word}");
        }
    }
}
