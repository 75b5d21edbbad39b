//! Derives the config of a service from the installed one, from `--config` and from the flags, and
//! saves it.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use kontiki_config::{
    AgentConfig, JoinConfig, ServerConfig, is_growth, without_defaults, without_defaults_except,
};
use kontiki_io::files;
use kontiki_pki::Token;

use crate::access;
use crate::machine::{CONFIG_DIR, Machine, Role, RoleConfig};

/// How much of a token file is read. The whole output of `kontiki token create` fits.
const MAX_TOKEN_BYTES: u64 = 16 << 10;
/// The value of `--token-file` that stands for standard input.
const STDIN: &str = "-";
const HEADER: &str = "# Written by `kontiki install`. After a change, restart the service with `systemctl restart`.\n";

/// A config that has not been saved yet.
pub struct Draft<T> {
    pub config: T,
    /// A token that was given to this command.
    pub token: Option<Token>,
    /// The data directory belonged to a cluster when the command started.
    pub has_joined: bool,
    /// The replica that this command was told to join, even if the config keeps an earlier one.
    pub join_endpoint: Option<String>,
    installed: Option<T>,
}

impl<T: RoleConfig> Draft<T> {
    /// Starts from `file`, or else from the installed config, or else from the defaults, and
    /// applies the flags.
    pub fn new(
        machine: &Machine,
        file: Option<&Path>,
        apply_flags: impl FnOnce(T) -> Result<T>,
    ) -> Result<Self> {
        let installed = machine.load::<T>()?;
        let base = match file {
            Some(file) => kontiki_config::load(file)?,
            None => installed.clone().unwrap_or_default(),
        };
        let mut config = apply_flags(base)?;
        if installed.as_ref().map(T::data_dir) != Some(config.data_dir()) {
            *config.data_dir_mut() = std::path::absolute(config.data_dir())?;
        }
        let mut config = machine.resolve(config);
        machine.data_dir(&config).check_mounts()?;
        if config.configured_name().is_empty() {
            // The name is written down, so that a new host name does not change the machine's
            // identity in the cluster.
            let name = installed.as_ref().map(|it| it.configured_name().to_owned());
            config.set_name(name.unwrap_or_else(kontiki_config::host_name));
        }
        let mut draft = Self {
            has_joined: config.has_joined(),
            join_endpoint: None,
            config,
            token: None,
            installed,
        };
        draft.check_fixed_settings(machine)?;
        draft.take_token(machine)?;
        Ok(draft)
    }

    /// Whether the role is installed and has joined a cluster.
    pub fn is_established(&self) -> bool {
        self.has_joined && self.installed.is_some()
    }

    fn check_fixed_settings(&self, machine: &Machine) -> Result<()> {
        let installed = self.installed.clone().map(|it| machine.resolve(it));
        let Some(installed) = installed.filter(T::has_joined) else {
            return Ok(());
        };
        let fixed = |config: &T| {
            let data_dir = config.data_dir().display().to_string();
            let own = [("the name", config.name()), ("data-dir", data_dir)];
            own.into_iter().chain(config.networks()).collect::<Vec<_>>()
        };
        let mut pairs = fixed(&installed).into_iter().zip(fixed(&self.config));
        let refused = pairs.find(|((key, old), (_, new))| old != new && !is_growth(key, old, new));
        if let Some(((key, old), (_, new))) = refused {
            if key == "cluster-cidr" {
                bail!(
                    "cannot change {key} from {old} to {new}, because nodes keep their ranges. \
                     Choose a larger network that contains {old}. See `kontiki help \
                     operate/pod-network`."
                );
            }
            let role = T::ROLE.name();
            bail!(
                "cannot change {key} from {old} to {new}, because this {role} belongs to a \
                 cluster. To start over, run `kontiki uninstall {role}` first."
            );
        }
        Ok(())
    }

    /// Reads a token that the installed config does not refer to, and points the config to the file
    /// in which it will be saved.
    fn take_token(&mut self, machine: &Machine) -> Result<()> {
        let installed = self.installed.as_ref().and_then(T::join).cloned();
        let join = self.config.join().cloned();
        let Some(join) = join.filter(|join| Some(join) != installed.as_ref()) else {
            return Ok(());
        };
        self.join_endpoint = Some(join.endpoint.clone());
        let own_file = machine.token(T::ROLE);
        self.token = match &join.token_file {
            Some(file) if file == Path::new(STDIN) => {
                Some(read_token(std::io::stdin()).context("cannot use standard input")?)
            }
            // The file may be deleted after the first start.
            Some(file) if self.has_joined && !file.exists() => None,
            Some(file) => {
                let token = File::open(file).map_err(Into::into).and_then(read_token);
                Some(token.with_context(|| format!("cannot use {}", file.display()))?)
            }
            None if join.token.is_empty() => None,
            None => Some(Token::parse(&join.token)?),
        };
        if self.has_joined
            && let Some(token) = &self.token
        {
            check_same_cluster(machine, &self.config, token)?;
        }
        *self.config.join_mut() = if self.has_joined && T::ROLE == Role::Server {
            // A replica only joins once, so there is no reason to keep the token or to restart.
            self.token = None;
            installed
        } else {
            Some(JoinConfig {
                endpoint: join.endpoint,
                token: String::new(),
                token_file: Some(own_file),
            })
        };
        Ok(())
    }

    /// Saves the token, and the config unless the installed one means the same. Returns whether the
    /// config has changed. A file that is replaced is kept, with its comments, as the previous
    /// config.
    pub fn save(&self, machine: &Machine) -> Result<bool> {
        if let Some(token) = &self.token {
            machine.save_token(T::ROLE, &token.to_string())?;
        }
        let path = machine.config(T::ROLE);
        let text = without_defaults(&self.config)?;
        if let Some(installed) = &self.installed {
            if without_defaults(installed)? == text {
                return Ok(false);
            }
            let old = files::read_verbatim(&path)?;
            files::write_private(&machine.previous_config(T::ROLE), old.as_bytes())?;
        }
        let text = without_defaults_except(&self.config, &self.config.stated_keys())?;
        files::create_private_dir(&machine.path(CONFIG_DIR))?;
        files::write_private(&path, format!("{HEADER}{text}").as_bytes())?;
        Ok(true)
    }
}

impl Draft<AgentConfig> {
    /// Lets a node that belongs to no cluster yet join the replica on its own machine.
    pub fn join_own_replica(&mut self, machine: &Machine, replica: &ServerConfig) {
        if !self.is_established() {
            self.config.join = Some(JoinConfig {
                endpoint: access::local_endpoint(replica.listen),
                token: String::new(),
                token_file: Some(machine.token(Role::Agent)),
            });
        }
    }
}

/// Reads the first line that is not empty, so that the whole output of `kontiki token create` works
/// too.
fn read_token(source: impl Read) -> Result<Token> {
    let mut bytes = Vec::new();
    source.take(MAX_TOKEN_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let line = text.split(['\n', '\r']).find(|line| !line.trim().is_empty());
    Token::parse(line.unwrap_or_default())
}

fn check_same_cluster<T: RoleConfig>(machine: &Machine, config: &T, token: &Token) -> Result<()> {
    if access::is_token_for(token, config) {
        return Ok(());
    }
    let role = T::ROLE.name();
    let token_file = machine.token(T::ROLE);
    let after_rotation = match T::ROLE {
        Role::Server => String::new(),
        _ => format!(
            " If it is the same cluster with a new certificate authority, save the token as the \
             `token-file` of the config instead (usually {}).",
            token_file.display()
        ),
    };
    bail!(
        "this {role} belongs to another cluster than the one that issued the token. To move the \
         {role}, run `kontiki uninstall {role}` first.{after_rotation}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draft(
        machine: &Machine,
        change: impl FnOnce(&mut AgentConfig),
    ) -> Result<Draft<AgentConfig>> {
        Draft::new(machine, None, |mut config| {
            change(&mut config);
            Ok(config)
        })
    }

    fn join(token: &Token) -> Option<JoinConfig> {
        Some(JoinConfig { endpoint: "a:1".into(), token: token.to_string(), token_file: None })
    }

    #[test]
    fn token_gets_its_own_file_and_an_unchanged_config_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let machine = Machine::at(dir.path());
        let token = Token::generate("ab".repeat(32));
        let first = draft(&machine, |it| it.join = join(&token)).unwrap();
        assert!(first.save(&machine).unwrap());
        let path = machine.config(Role::Agent);
        let text = files::read(&path).unwrap();
        assert!(!text.contains(&token.secret), "{text}");
        let saved = machine.load::<AgentConfig>().unwrap().unwrap();
        assert_eq!(saved.join.unwrap().token().unwrap(), token.to_string());
        assert_eq!(saved.node_name, kontiki_config::host_name());

        let edited = format!("\u{feff}# mine\r\n{text}");
        std::fs::write(&path, &edited).unwrap();
        let again = draft(&machine, |it| it.join = join(&token)).unwrap();
        assert!(!again.save(&machine).unwrap());
        let changed = draft(&machine, |it| it.mtu = Some(1400)).unwrap();
        assert!(changed.save(&machine).unwrap());
        let previous = files::read_verbatim(&machine.previous_config(Role::Agent));
        assert_eq!(previous.unwrap(), edited);
    }

    #[test]
    fn machine_that_has_joined_keeps_its_name_its_data_and_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let machine = Machine::at(dir.path());
        let first = draft(&machine, |it| it.node_name = "a".into()).unwrap();
        first.save(&machine).unwrap();
        draft(&machine, |it| it.node_name = "b".into()).unwrap();

        let authority = kontiki_pki::Authority::generate("test").unwrap();
        let pki = first.config.data_dir.join("pki");
        files::create_private_dir(&pki).unwrap();
        std::fs::write(pki.join("node.crt"), "").unwrap();
        std::fs::write(pki.join("ca.crt"), authority.cert_pem()).unwrap();
        let own = Token::generate(authority.digest().unwrap());
        draft(&machine, |it| it.join = join(&own)).unwrap();
        let foreign = Token::generate("ab".repeat(32));
        for (refused, reason) in [
            (draft(&machine, |it| it.node_name = "b".into()), "from a to b"),
            (draft(&machine, |it| it.data_dir = "/b".into()), "data-dir"),
            (draft(&machine, |it| it.join = join(&foreign)), "another cluster"),
        ] {
            let error = refused.err().unwrap().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn token_is_the_first_line_of_a_bounded_input() {
        let token = Token::generate("ab".repeat(32));
        let text = format!("\u{feff}{token}\r\n\r\nOn the machine that joins:\r\n");
        assert_eq!(read_token(text.as_bytes()).unwrap(), token);
        assert_eq!(read_token(text.replace('\n', "").as_bytes()).unwrap(), token);
        assert!(read_token(std::io::repeat(0)).is_err());
        assert!(read_token(std::io::empty()).is_err());
    }
}
