//! `kontiki completion SHELL`: prints a completion script, like `kubectl completion`.

use anyhow::Result;
use clap::CommandFactory as _;

use super::Cli;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The shell to generate the script for
    shell: clap_complete::Shell,
}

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
