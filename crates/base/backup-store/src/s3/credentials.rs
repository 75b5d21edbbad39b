//! The access key for S3: from a file in the format of `~/.aws/credentials`, the environment, or
//! the machine's instance role.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kontiki_base::clock::SystemClock;
use kontiki_io::files;
use rusty_s3::Credentials;

use super::S3Config;
use super::instance_role::{ENDPOINT_VARIABLE, InstanceRole};

const INCOMPLETE: &str = "no aws_access_key_id and aws_secret_access_key in the profile [default]";

/// An access key with its secret.
#[derive(Clone)]
pub struct AccessKey(Credentials);

impl AccessKey {
    /// Parses text in the format of `~/.aws/credentials`. The error does not quote the text, which
    /// is secret.
    pub fn parse(text: &str) -> Result<Self> {
        parse(text).map(Self).context(INCOMPLETE)
    }
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessKey")
    }
}

pub(super) enum CredentialSource {
    /// The file is read for every request, so that it can be replaced without a restart.
    File(PathBuf),
    Fixed(Credentials),
    Role(InstanceRole),
}

impl CredentialSource {
    /// Chooses the source of credentials. In order of precedence, these are the configuration, an
    /// access key in the environment, and the metadata service.
    pub(super) fn new(config: &S3Config, var: impl Fn(&str) -> Option<String>) -> Result<Self> {
        if let Some(AccessKey(credentials)) = &config.access_key {
            ensure!(!config.instance_role, "specify either credentials or the instance role");
            return Ok(Self::Fixed(credentials.clone()));
        }
        if let Some(file) = &config.credentials_file {
            ensure!(
                !config.instance_role,
                "specify either a credentials file or the instance role"
            );
            return read(file).map(|_| Self::File(file.clone()));
        }
        if !config.instance_role
            && let Some(credentials) = from_variables(&var)
        {
            return Ok(Self::Fixed(credentials));
        }
        ensure!(
            config.instance_role || var(ENDPOINT_VARIABLE).is_some(),
            "no access key for S3. Specify a credentials file, or set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY. On EC2, you can instead set `instance-role = true` or pass \
             --s3-instance-role."
        );
        InstanceRole::new(var, SystemClock::shared()).map(Self::Role)
    }

    pub(super) async fn get(&self) -> Result<Credentials> {
        match self {
            Self::File(file) => read(file),
            Self::Fixed(credentials) => Ok(credentials.clone()),
            Self::Role(role) => role.credentials().await,
        }
    }
}

fn from_variables(var: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    let key = var("AWS_ACCESS_KEY_ID")?;
    let secret = var("AWS_SECRET_ACCESS_KEY")?;
    Some(match var("AWS_SESSION_TOKEN") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

fn read(file: &Path) -> Result<Credentials> {
    parse(&files::read(file)?).with_context(|| format!("{} has {INCOMPLETE}", file.display()))
}

/// Reads the default profile. Lines before the first profile count too, so a file of environment
/// variables also works.
fn parse(text: &str) -> Option<Credentials> {
    let mut is_default = true;
    let mut settings = Vec::new();
    for line in text.split(['\n', '\r']).map(str::trim) {
        if line.starts_with('[') {
            is_default = line == "[default]";
        } else if is_default && let Some((name, value)) = line.split_once('=') {
            settings.push((name.trim(), value.trim().trim_matches(['"', '\''])));
        }
    }
    from_variables(|key| {
        let (_, value) = settings.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(key))?;
        (!value.is_empty()).then(|| (*value).to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_profile_is_read() {
        let other = "[other]\r\naws_access_key_id = x\r\naws_secret_access_key = y\r\n";
        assert!(parse(other).is_none());
        let text = format!(
            "[default]\r\naws_access_key_id = a\r\nAWS_SECRET_ACCESS_KEY=\"b=\"\r\n{other}"
        );
        let found = parse(&text).unwrap();
        assert_eq!((found.key(), found.secret(), found.token()), ("a", "b=", None));
        assert_eq!(parse(&text.replace('\n', "")).unwrap().secret(), "b=");
    }
}
