//! The access key for S3, from a file in the format of `~/.aws/credentials` or from the environment.

use std::path::Path;

use anyhow::{Context, Result};
use kontiki_io::files;
use rusty_s3::Credentials;

pub(super) fn load(file: Option<&Path>) -> Result<Credentials> {
    let Some(file) = file else {
        return Credentials::from_env().context(
            "no access key for S3: specify a credentials file, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        );
    };
    parse(&files::read(file)?).with_context(|| {
        let file = file.display();
        format!(
            "{file} has no aws_access_key_id and aws_secret_access_key in the profile [default]"
        )
    })
}

/// Reads the default profile. Lines before the first profile count too, so a file of environment variables also works.
fn parse(text: &str) -> Option<Credentials> {
    let (mut is_default, mut settings) = (true, Vec::new());
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            is_default = line == "[default]";
        } else if is_default && let Some((name, value)) = line.split_once('=') {
            settings.push((name.trim(), value.trim().trim_matches(['"', '\''])));
        }
    }
    let value = |key: &str| {
        let found = settings
            .iter()
            .rfind(|(name, _)| name.eq_ignore_ascii_case(key));
        found
            .map(|(_, value)| *value)
            .filter(|value| !value.is_empty())
    };
    let (key, secret) = (value("aws_access_key_id")?, value("aws_secret_access_key")?);
    Some(match value("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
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
        assert_eq!(
            (found.key(), found.secret(), found.token()),
            ("a", "b=", None)
        );
    }
}
