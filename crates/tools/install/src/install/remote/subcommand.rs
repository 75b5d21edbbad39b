//! Runs another command of this program, and turns its output into replies.

use std::ffi::OsStr;
use std::process::Stdio;

use anyhow::{Context as _, Result, bail};
use kontiki_io::output::ERROR_PREFIX;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use crate::install::protocol::Reply;

pub fn reply(reply: &Reply) {
    println!("{}", json!(reply));
}

pub struct Subcommand {
    pub command: Command,
}

impl Subcommand {
    pub fn new(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<Self> {
        let program = std::env::current_exe().context("cannot find this program's file")?;
        let mut command = Command::new(program);
        command.args(arguments).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(Self { command })
    }

    /// Calls `forward` with each line of output. Fails with the error that the command reports.
    pub async fn run(mut self, input: &str, forward: impl Fn(&Reply)) -> Result<()> {
        let mut child = self.command.spawn().context("cannot start this program again")?;
        let mut stdin = child.stdin.take().expect("standard input is piped");
        let stdout = child.stdout.take().expect("standard output is piped");
        let stderr = child.stderr.take().expect("standard error is piped");
        // A command that exits without reading its input reports the reason itself.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);

        let read_stdout = async {
            let mut lines = BufReader::new(stdout).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                forward(&Reply::Output(line));
            }
        };
        let mut error = None;
        let read_stderr = async {
            let mut lines = BufReader::new(stderr).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                match line.strip_prefix(ERROR_PREFIX) {
                    Some(message) => error = Some(message.to_owned()),
                    None => forward(&Reply::Warning(line)),
                }
            }
        };
        tokio::join!(read_stdout, read_stderr);
        let status = child.wait().await?;
        if !status.success() {
            bail!(error.unwrap_or_else(|| format!("kontiki has ended with {status}")));
        }
        Ok(())
    }
}
