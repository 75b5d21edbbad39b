//! Loads `token-auth-file` and `authentication-config`, and reloads them when they change.
//!
//! The files are polled by content, which also notices a replaced file, a swapped symlink and a
//! network file system. The cluster's setting `authentication-config` takes precedence over the
//! file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_apiserver::authn::Tokens;
use kontiki_base::metrics::METRICS;
use kontiki_base::ticks;
use kontiki_config::ServerConfig;
use kontiki_io::files;
use kontiki_replica_settings::OidcSources;

/// Time between two reads of a file.
const POLL_PERIOD: Duration = Duration::from_millis(500);
/// Replaces `POLL_PERIOD` with `relaxed-timing`, as long as no file has changed.
const RELAXED_POLL_PERIOD: Duration = Duration::from_secs(2);

/// The accepted bearer tokens and OIDC issuers, and the files that they come from.
pub struct Authentication {
    pub tokens: Arc<Tokens>,
    pub oidc: Arc<OidcSources>,
    files: Vec<WatchedFile>,
    poll_period: Duration,
}

impl Authentication {
    /// Loads both files at startup. Fails if either file is unusable.
    pub fn load(config: &ServerConfig) -> Result<Self> {
        let tokens = Arc::<Tokens>::default();
        let oidc = Arc::<OidcSources>::default();
        let mut watched = Vec::new();
        if let Some(path) = &config.token_auth_file {
            let tokens = Arc::clone(&tokens);
            let apply = move |text: &str| Ok(tokens.load(text)?);
            watched.push(WatchedFile::load("token-auth-file", path, Box::new(apply))?);
        }
        if let Some(path) = &config.authentication_config {
            let oidc = Arc::clone(&oidc);
            let apply = move |text: &str| {
                let tree = serde_saphyr::from_str(text).map_err(files::yaml_error)?;
                oidc.set_file(tree)
            };
            watched.push(WatchedFile::load("authentication-config", path, Box::new(apply))?);
        }
        let poll_period =
            if config.has_relaxed_timing() { RELAXED_POLL_PERIOD } else { POLL_PERIOD };
        Ok(Self { tokens, oidc, files: watched, poll_period })
    }

    /// Applies changes of the files until aborted.
    pub async fn follow(mut self) {
        while !self.files.is_empty() {
            if self.files.iter().any(|file| file.previous != file.handled) {
                tokio::time::sleep(POLL_PERIOD).await;
            } else {
                ticks::next(self.poll_period).await;
            }
            for file in &mut self.files {
                let path = file.path.clone();
                if let Ok(content) = tokio::task::spawn_blocking(move || read(&path)).await {
                    file.observe(content);
                }
            }
            let n_broken = self.files.iter().filter(|file| file.is_broken).count();
            METRICS.authentication_file_errors.set(n_broken as u64);
        }
    }
}

/// The text of a file, or the message that says why it cannot be read.
#[derive(Clone, PartialEq, Eq)]
enum Content {
    Text(String),
    Unreadable(String),
}

fn read(path: &Path) -> Content {
    match files::read(path) {
        Ok(text) => Content::Text(text),
        Err(error) => Content::Unreadable(error.root_cause().to_string()),
    }
}

type Apply = Box<dyn Fn(&str) -> Result<()> + Send>;

struct WatchedFile {
    /// The config key that names the file.
    key: &'static str,
    path: PathBuf,
    apply: Apply,
    /// The content that was last applied or reported.
    handled: Content,
    /// The content at the last poll.
    previous: Content,
    is_broken: bool,
}

impl WatchedFile {
    fn load(key: &'static str, path: &Path, apply: Apply) -> Result<Self> {
        let content = read(path);
        let file = Self {
            key,
            path: path.to_owned(),
            apply,
            handled: content.clone(),
            previous: content,
            is_broken: false,
        };
        file.apply()?;
        Ok(file)
    }

    /// Applies new content once two polls in a row have seen it, so that a file is not used while
    /// it is being written.
    fn observe(&mut self, content: Content) {
        if content != self.previous {
            self.previous = content;
        } else if content != self.handled {
            self.handled = content;
            let applied = self.apply();
            self.is_broken = applied.is_err();
            match applied {
                Ok(()) => tracing::info!(file = %self.path.display(), "reloaded {}", self.key),
                Err(error) => {
                    tracing::error!("{error:#}. The previous content of the file stays in force.")
                }
            }
        }
    }

    fn apply(&self) -> Result<()> {
        let applied = match &self.handled {
            Content::Text(text) => (self.apply)(text),
            Content::Unreadable(reason) => Err(anyhow::anyhow!("{reason}")),
        };
        applied.with_context(|| format!("{}: cannot use {}", self.key, self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn only_content_that_has_settled_is_applied() {
        let (sender, applied) = mpsc::channel();
        let apply = move |text: &str| Ok(sender.send(text.to_owned())?);
        let temp = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&temp, "old").unwrap();
        let mut file = WatchedFile::load("key", temp.path(), Box::new(apply)).unwrap();
        for text in ["old", "", "ne", "new", "new", "new"] {
            file.observe(Content::Text(text.into()));
        }
        assert_eq!(applied.try_iter().collect::<Vec<_>>(), ["old", "new"]);
        for _ in 0..2 {
            file.observe(Content::Unreadable("gone".into()));
        }
        assert!(file.is_broken);
    }
}
