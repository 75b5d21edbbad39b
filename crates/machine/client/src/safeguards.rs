//! Keeps users from changing the wrong cluster. A command names the servers that it changes, asks
//! before it deletes their data, and can be pinned to clusters by their IDs.
//!
//! Everything here is printed to standard error, so that the output which scripts read stays the
//! same.

use std::io::{BufRead, IsTerminal as _, Write as _};

use anyhow::{Context as _, Result, bail};
use kontiki_base::cluster_id::lineage;
use kontiki_io::output;
use kontiki_io::style::{self, Style};

use crate::kubeconfig::{KnownContext, KubeconfigArgs, context_for};

/// The maximum length of the answer to a question.
const MAX_ANSWER_BYTES: u64 = 1024;

/// Prints the name and the address of the selected cluster, unless it is a local cluster.
pub fn name_cluster(kubeconfig: &KubeconfigArgs) {
    // If the kubeconfig cannot be read, the command reports that when it connects.
    if let Ok(Some(servers)) = describe_servers(kubeconfig) {
        style::write_stderr_line(&["Cluster: ".into(), Style::Strong.of(servers)]);
    }
}

/// Returns the name and the address of the selected cluster, or `None` for a local cluster.
pub fn describe_servers(kubeconfig: &KubeconfigArgs) -> Result<Option<String>> {
    if kubeconfig.is_local()? {
        return Ok(None);
    }
    describe(kubeconfig).map(Some)
}

fn describe(kubeconfig: &KubeconfigArgs) -> Result<String> {
    Ok(format!("{} ({})", kubeconfig.context_name()?, kubeconfig.server()?))
}

/// The flag of the commands that delete data.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct ConfirmArgs {
    /// Do not ask before deleting data on servers
    #[arg(short, long, global = true)]
    pub yes: bool,
}

impl ConfirmArgs {
    /// Asks whether to delete `data`, which has one description for each item, and fails unless
    /// the user agrees. The question is only asked on a terminal, and not for a local cluster.
    pub fn confirm_deletion(self, kubeconfig: &KubeconfigArgs, data: &[String]) -> Result<()> {
        self.confirm_loss(kubeconfig, "deletes data", data)
    }

    /// Like [`Self::confirm_deletion`], for a command that does something else to the data.
    /// `action` continues the words "This command".
    pub fn confirm_loss(
        self,
        kubeconfig: &KubeconfigArgs,
        action: &str,
        data: &[String],
    ) -> Result<()> {
        let has_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        if self.yes || data.is_empty() || !has_terminal {
            return Ok(());
        }
        let Some(servers) = describe_servers(kubeconfig)? else {
            return Ok(());
        };
        output::write_stderr_line(&format!("This command {action} on the cluster {servers}:"));
        for item in data {
            output::write_stderr_line(&format!("  {item}"));
        }
        output::write_stderr_line("Continue? [y/N]");
        confirm(std::io::stdin().lock())
    }
}

/// Reads the answer to a question that has been printed. Fails unless it is yes.
pub fn confirm(input: impl BufRead) -> Result<()> {
    let _ = std::io::stdout().flush();
    let mut answer = Vec::new();
    let mut input = input.take(MAX_ANSWER_BYTES);
    if input.read_until(b'\n', &mut answer)? == 0 {
        // End the line of the question.
        output::write_stdout(format_args!("\n"));
        bail!("nothing was changed, because nobody answered the question. In scripts, pass --yes.");
    }
    match answer.trim_ascii().to_ascii_lowercase().as_slice() {
        b"y" | b"yes" => Ok(()),
        _ => bail!("nothing was changed"),
    }
}

/// A cluster that a command may change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    /// What the user calls the cluster, such as `production`.
    name: Option<String>,
    id: String,
}

impl Pin {
    /// `id` may also be the whole ID of a restored cluster, as `kontiki status` prints it.
    pub fn new(name: Option<&str>, id: &str) -> Self {
        Self { name: name.map(str::to_owned), id: lineage(id.trim()).to_owned() }
    }

    /// Tells the user how to select this cluster.
    fn advice(&self, contexts: &[KnownContext]) -> String {
        let cluster = match &self.name {
            Some(name) => format!("{name} (ID {:?})", self.id),
            None => format!("the cluster with the ID {:?}", self.id),
        };
        match context_for(contexts, &self.id) {
            Some(context) => format!("For {cluster}, add `--context {context}`."),
            None => format!("No context was found for {cluster}."),
        }
    }
}

/// Fails unless the selected cluster is one of `pins`. `source` says where they come from, such as
/// the name of a flag.
pub async fn check_pins(kubeconfig: &KubeconfigArgs, pins: &[Pin], source: &str) -> Result<()> {
    let cluster = describe(kubeconfig)?;
    let id = kubeconfig.cluster_id().await.with_context(|| {
        format!("nothing was changed, because the cluster could not be compared with {source}")
    })?;
    if pins.iter().any(|pin| pin.id == id) {
        return Ok(());
    }
    // The other contexts only serve the advice, which must not hide the refusal.
    let contexts = kubeconfig.known_contexts().await.unwrap_or_default();
    let advice = Vec::from_iter(pins.iter().map(|pin| pin.advice(&contexts)));
    bail!(
        "nothing was changed, because the cluster {cluster} has the ID {id:?}, which is not in \
         {source}. {} See `kontiki help guides/staging-and-production`.",
        advice.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        for answer in ["y\n", "Yes\r\n", " y"] {
            assert!(confirm(answer.as_bytes()).is_ok(), "{answer:?}");
        }
        for answer in ["", "\n", "n\ny\n", "yes please\n"] {
            assert!(confirm(answer.as_bytes()).is_err(), "{answer:?}");
        }
    }

    #[test]
    fn advice_prefers_a_context_whose_name_is_unique() {
        let contexts = ["kontiki", "prod"].map(|name| KnownContext {
            name: name.to_owned(),
            server: String::new(),
            is_current: false,
            is_local: false,
            cluster_id: Some("a".to_owned()),
            error: None,
        });
        let restored = Pin::new(Some("production"), "a+17-0b");
        assert_eq!(restored.advice(&contexts), "For production (ID \"a\"), add `--context prod`.");
        assert!(restored.advice(&contexts[..1]).ends_with("`--context kontiki`."));
        assert!(Pin::new(None, "b").advice(&contexts).starts_with("No context was found"));
    }
}
