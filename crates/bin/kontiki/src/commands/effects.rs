//! Declares what each command does to the cluster of the selected context. A command that changes
//! servers names them before it starts, and a Compose command also obeys the project's pins.

use clap::{ArgMatches, FromArgMatches as _};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::safeguards;

use self::Effect::{Changes, ChangesAndNamesCluster, Reads, UsesNoContext};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    Changes,
    /// The command changes the cluster, and names it in its own output.
    ChangesAndNamesCluster,
    /// The command acts on files, on this machine, or on machines that its arguments name.
    UsesNoContext,
}

/// Every command, in alphabetical order.
const EFFECTS: &[(&str, Effect)] = &[
    ("agent", UsesNoContext),
    ("apply", Changes),
    ("backup delete", Changes),
    ("backup reset", Changes),
    ("backup verify", Reads),
    ("bench", ChangesAndNamesCluster),
    ("certificates renew", Changes),
    ("certificates revocations", Reads),
    ("certificates revoke", Changes),
    ("certificates rotate", Changes),
    ("certificates status", Reads),
    ("completion", UsesNoContext),
    ("compose build", UsesNoContext),
    ("compose config", UsesNoContext),
    ("compose convert", UsesNoContext),
    ("compose cp", Changes),
    ("compose down", Changes),
    ("compose exec", Changes),
    ("compose logs", Reads),
    ("compose ls", Reads),
    ("compose maintenance", Changes),
    ("compose ps", Reads),
    ("compose pull", Changes),
    ("compose releases", Reads),
    ("compose restart", Changes),
    ("compose rm", Changes),
    ("compose run", Changes),
    ("compose secret list", Reads),
    ("compose secret set", Changes),
    ("compose secret unset", Changes),
    ("compose start", Changes),
    ("compose stop", Changes),
    ("compose undo", Changes),
    ("compose up", ChangesAndNamesCluster),
    ("compose watch", Changes),
    ("config get", Reads),
    ("config list", Reads),
    ("config set", Changes),
    ("config unset", Changes),
    ("contexts", Reads),
    ("dashboard", ChangesAndNamesCluster),
    ("debug", Reads),
    ("delete", UsesNoContext),
    ("diff", Reads),
    ("doctor", Reads),
    ("down", UsesNoContext),
    ("encryption rotate", Changes),
    ("encryption status", Reads),
    ("explain", Reads),
    ("gateway", UsesNoContext),
    ("history", Reads),
    ("image list", Reads),
    ("image load", Changes),
    ("image prune", Changes),
    ("image push", Changes),
    ("image remove", Changes),
    ("image sample", Changes),
    ("import", Changes),
    ("install agent", UsesNoContext),
    ("install cluster", UsesNoContext),
    ("install gateway", UsesNoContext),
    ("install server", UsesNoContext),
    ("kubeconfig", UsesNoContext),
    ("list", UsesNoContext),
    ("logs", UsesNoContext),
    ("member add", Changes),
    ("member list", Reads),
    ("member promote", Changes),
    ("member recover", UsesNoContext),
    ("member remove", Changes),
    ("member transfer", Changes),
    ("notify silence", Changes),
    ("notify silences", Reads),
    ("notify test", Changes),
    ("notify unsilence", Changes),
    ("plan", Reads),
    ("releases", Reads),
    ("retire", Changes),
    ("sample", UsesNoContext),
    ("server", UsesNoContext),
    ("snapshot list", UsesNoContext),
    ("snapshot restore", UsesNoContext),
    ("snapshot save", Reads),
    ("snapshot status", UsesNoContext),
    ("start", UsesNoContext),
    ("status", Reads),
    ("stop", UsesNoContext),
    ("switch-runtime", UsesNoContext),
    ("token ci", Changes),
    ("token create", Changes),
    ("token delete", Changes),
    ("token list", Reads),
    ("undo", Changes),
    ("uninstall", UsesNoContext),
    ("up", UsesNoContext),
    ("upgrade", Changes),
    ("version", Reads),
    ("volume adopt", Changes),
    ("volume backup", Changes),
    ("volume backups", Reads),
    ("volume convert", Changes),
    ("volume delete", Changes),
    ("volume list", Reads),
    ("volume move", Changes),
    ("volume password", Reads),
    ("volume restore", Changes),
];

/// What a command line does to the cluster of its context.
#[derive(Debug, Default)]
pub struct Impact {
    pub changes_cluster: bool,
    /// The flags that select the cluster, if it has to be named before the command starts.
    to_name: Option<KubeconfigArgs>,
}

impl Impact {
    pub fn of(mut matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut words = Vec::new();
        while let Some((word, inner)) = matches.subcommand() {
            words.push(word);
            matches = inner;
        }
        Ok(match effect_of(&words.join(" ")) {
            Some(Changes) => {
                let kubeconfig = KubeconfigArgs::from_arg_matches(matches)?;
                Self { changes_cluster: true, to_name: Some(kubeconfig) }
            }
            Some(ChangesAndNamesCluster) => Self { changes_cluster: true, to_name: None },
            Some(Reads | UsesNoContext) | None => Self::default(),
        })
    }

    pub fn name_cluster(&self) {
        if let Some(kubeconfig) = &self.to_name {
            safeguards::name_cluster(kubeconfig);
        }
    }
}

fn effect_of(command: &str) -> Option<Effect> {
    EFFECTS.iter().find(|(name, _)| *name == command).map(|(_, effect)| *effect)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::{Command, CommandFactory as _};

    use super::*;
    use crate::commands::Cli;

    /// The commands that a user can run, by their words.
    fn commands() -> BTreeMap<String, Command> {
        let mut root = Cli::command();
        root.build();
        let mut found = BTreeMap::new();
        let mut pending = vec![(String::new(), root)];
        while let Some((words, command)) = pending.pop() {
            for inner in command.get_subcommands() {
                if !inner.is_hide_set() && inner.get_name() != "help" {
                    pending.push((format!("{words} {}", inner.get_name()), inner.clone()));
                }
            }
            if !command.is_subcommand_required_set() {
                found.insert(words.trim().to_owned(), command);
            }
        }
        found
    }

    fn impact(line: &str) -> Impact {
        let words = std::iter::once("kontiki").chain(line.split(' '));
        Impact::of(&Cli::command().try_get_matches_from(words).unwrap()).unwrap()
    }

    #[test]
    fn every_command_declares_whether_it_changes_the_cluster() {
        let commands = commands();
        let undeclared = Vec::from_iter(commands.keys().filter(|it| effect_of(it).is_none()));
        assert!(undeclared.is_empty(), "add these commands to EFFECTS: {undeclared:?}");
        for (name, effect) in EFFECTS {
            let command = commands.get(*name).unwrap_or_else(|| panic!("no command {name:?}"));
            let has_context = command.get_arguments().any(|it| it.get_id() == "context");
            assert!(has_context || *effect == UsesNoContext, "{name} has no --context");
        }
    }

    #[test]
    fn cluster_is_taken_from_flags_at_any_level() {
        for line in [
            "token --context a delete b",
            "token delete b --context a",
            "image rm b --context a",
            "compose --context a down",
        ] {
            assert_eq!(impact(line).to_name.unwrap().to_args(), ["--context", "a"], "{line}");
        }
        assert!(impact("compose up").changes_cluster);
        assert!(!impact("compose ps").changes_cluster);
    }
}
