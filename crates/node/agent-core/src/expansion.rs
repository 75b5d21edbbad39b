//! Expands `$(VAR)`, and limits the size of a container's variables and arguments.
//!
//! The limit is needed because a variable can refer to an earlier variable twice. A few lines could
//! otherwise fill the node's memory.

use std::sync::LazyLock;

use k8s_openapi::api::core::v1::{Container, Pod};
use nix::unistd::{SysconfVar, sysconf};

use crate::pod::PodExt as _;

/// The most bytes of arguments and variables that Linux passes to a program, whatever the limit of
/// its stack (`execve(2)`).
const MAX_CONTAINER_BYTES: usize = 6 << 20;
/// The limit for all containers of a pod, which share it equally. The engine keeps all their
/// arguments and variables in memory.
const MAX_POD_BYTES: usize = 16 << 20;
/// The bytes that Linux counts for a string besides its text: a pointer and a NUL.
const STRING_OVERHEAD_BYTES: usize = 9;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("an argument exceeds the kernel's limit of {0} bytes. Put the value into a file.")]
    ArgumentTooLong(usize),
    #[error(
        "the container's environment variables and arguments exceed {0} bytes. Put large values \
         into files, or set enableServiceLinks to false if the namespace has many Services."
    )]
    EnvironmentTooLarge(usize),
}

/// The longest argument or `NAME=value` that Linux passes to a program: 32 pages, less the NUL.
pub fn max_string_bytes() -> usize {
    static PAGE_BYTES: LazyLock<usize> = LazyLock::new(|| {
        let size = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
        size.and_then(|size| size.try_into().ok()).unwrap_or(4096)
    });
    32 * *PAGE_BYTES - 1
}

/// The bytes that the variables and arguments of one container may still take.
pub struct Budget {
    limit: usize,
    used: usize,
}

impl Budget {
    pub fn new(pod: &Pod, container: &Container) -> Self {
        let spec = pod.spec();
        let mut n_containers = pod.init_containers().len() + spec.containers.len();
        // Ephemeral containers do not reduce the shares of those that already run.
        if pod.container(&container.name).is_none() {
            n_containers += spec.ephemeral_containers.as_ref().map_or(0, Vec::len);
        }
        let limit = MAX_CONTAINER_BYTES.min(MAX_POD_BYTES / n_containers.max(1));
        Self { limit, used: 0 }
    }

    /// Counts one string. The string stays counted if it is replaced later, so the budget also
    /// limits the work.
    pub fn charge(&mut self, n_bytes: usize) -> Result<(), Error> {
        self.used += n_bytes + STRING_OVERHEAD_BYTES;
        if self.used > self.limit {
            return Err(Error::EnvironmentTooLarge(self.limit));
        }
        Ok(())
    }

    /// Expands and counts the words of a command.
    pub fn expand_words<V: AsRef<str>>(
        &mut self,
        words: &[String],
        lookup: impl Fn(&str) -> Option<V>,
    ) -> Result<Vec<String>, Error> {
        let limit = max_string_bytes();
        let expand_word = |word: &String| {
            let word = expand(word, &lookup, limit).ok_or(Error::ArgumentTooLong(limit))?;
            self.charge(word.len()).map(|()| word)
        };
        words.iter().map(expand_word).collect()
    }
}

/// `$(NAME)` becomes the value of a known variable, `$$` one dollar; anything else stays. Returns
/// `None` as soon as the result exceeds `max_bytes`.
pub fn expand<V: AsRef<str>>(
    text: &str,
    lookup: impl Fn(&str) -> Option<V>,
    max_bytes: usize,
) -> Option<String> {
    let mut result = String::with_capacity(text.len().min(max_bytes));
    let mut push =
        |part: &str| (result.len() + part.len() <= max_bytes).then(|| result.push_str(part));
    // The length of the text after the last `)`. Without it, each `$(` there would search the rest
    // of the text.
    let tail_bytes = text.rfind(')').map_or(text.len(), |at| text.len() - at - 1);
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        push(before)?;
        let reference = after
            .strip_prefix('(')
            .filter(|inner| inner.len() > tail_bytes)
            .and_then(|inner| inner.split_once(')'));
        if let Some((name, after)) = reference {
            match lookup(name) {
                Some(value) => push(value.as_ref())?,
                None => ["$(", name, ")"].into_iter().try_for_each(&mut push)?,
            }
            rest = after;
        } else {
            push("$")?;
            rest = after.strip_prefix('$').unwrap_or(after);
        }
    }
    push(rest)?;
    Some(result)
}

#[cfg(test)]
mod tests {
    use super::expand;

    fn lookup(name: &str) -> Option<&'static str> {
        (name == "VAR_A").then_some("A")
    }

    #[test]
    fn expansion_follows_upstreams_table() {
        for (text, expected) in [
            ("$(VAR_A)", "A"),
            ("___$(VAR_A)___", "___A___"),
            ("$(VAR_B)", "$(VAR_B)"),
            ("$$(VAR_A)", "$(VAR_A)"),
            ("$$$(VAR_A)", "$A"),
            ("$VAR_A", "$VAR_A"),
            ("f$(VAR_A", "f$(VAR_A"),
            ("$()$(VAR_A)$($$", "$()A$($"),
            ("cost $", "cost $"),
        ] {
            assert_eq!(expand(text, lookup, expected.len()).unwrap(), expected, "{text}");
            assert_eq!(expand(text, lookup, expected.len() - 1), None, "{text}");
        }
    }

    #[test]
    fn unclosed_references_expand_in_linear_time() {
        let text = "$(".repeat(1 << 20);
        assert!(expand(&text, lookup, usize::MAX) == Some(text));
    }
}
