//! `kontiki logs`: the logs of a local cluster's processes.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use kontiki_io::output;
use kontiki_local::logs::{self, Logs};

use super::local::ClusterArgs;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// A replica or node, such as server-2 or node-1, or `servers` or `nodes` for all of them
    /// [default: all processes]
    #[arg(value_name = "PROCESS")]
    processes: Vec<String>,
    /// Keep printing new lines
    #[arg(short, long)]
    follow: bool,
    /// Number of recent lines of each process; -1 for all
    #[arg(long, value_name = "N", default_value_t = 100, allow_negative_numbers = true,
          value_parser = clap::value_parser!(i64).range(-1..))]
    tail: i64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let layout = args.cluster.layout()?;
    let dir = layout.dir().display();
    if !layout.has_cluster()? {
        bail!(
            "there is no local cluster in {dir}. `kontiki list` shows the local clusters. If \
             Kontiki is installed as a service on this machine, use `journalctl -u 'kontiki*'`."
        );
    }
    let names = select(&logs::names(&layout), &args.processes)?;
    let width = names.iter().map(String::len).max().unwrap_or_default();
    let mut logs = Logs::open(&layout, &names, usize::try_from(args.tail).ok())?;
    loop {
        while let Some((name, line)) = logs.next_line()? {
            let line = match names.len() {
                1 => line,
                _ => format!("{name:width$} | {line}"),
            };
            // The reader has closed the pipe, as in `kontiki logs -f | head`.
            if writeln!(std::io::stdout(), "{}", output::printable(&line)).is_err() {
                return Ok(());
            }
        }
        if !args.follow || !layout.logs().exists() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The process names that the command's arguments (`words`) select.
fn select(names: &[String], words: &[String]) -> Result<Vec<String>> {
    let selects = |word: &str, name: &str| match word {
        "server" | "servers" | "replica" | "replicas" => name.starts_with("server-"),
        "node" | "nodes" | "agent" | "agents" => name.starts_with("node-"),
        _ => name == word,
    };
    ensure!(!names.is_empty(), "the cluster has no logs yet");
    if let Some(word) = words.iter().find(|word| !names.iter().any(|name| selects(word, name))) {
        bail!(
            "the cluster has no process {word:?}. Choose from {}. For the log of a pod, use \
             `kubectl logs`.",
            names.join(", ")
        );
    }
    let is_wanted =
        |name: &&String| words.is_empty() || words.iter().any(|word| selects(word, name));
    Ok(names.iter().filter(is_wanted).cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_selected_by_name_or_kind() {
        let names = ["node-1", "node-10", "server-1"].map(String::from);
        let select = |words: &str| {
            let words: Vec<String> = words.split_whitespace().map(String::from).collect();
            select(&names, &words)
        };
        assert_eq!(select("").unwrap(), names);
        assert_eq!(select("nodes").unwrap(), ["node-1", "node-10"]);
        assert_eq!(select("server-1 node-1").unwrap(), ["node-1", "server-1"]);
        let error = select("web").unwrap_err().to_string();
        assert!(error.contains("kubectl logs"), "{error}");
    }
}
