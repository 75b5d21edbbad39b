//! The data formats, and the one that a cluster has agreed on. Nothing of a format is proposed
//! before [`Snapshot::format`] has reached it, which happens once all replicas can read it.
//!
//! | format | adds |
//! |---|---|
//! | 1 | everything of release 0.1.0 |
//! | 2 | the operations `Attribute` and `Expire`, objects with a creator, and the records of the history |
//! | 3 | compressed commands |

use std::sync::Arc;

use crate::command::CONFIGURATION;
use crate::history::Attribution;
use crate::{Header, Key, Object, Op, Precondition, Proposal, Snapshot};

/// The number of a data format.
pub type Format = u32;

/// The format in which every cluster begins.
pub const FIRST: Format = 1;
/// The first format that keeps a history of changes.
pub const HISTORY: Format = 2;
/// The first format whose log entries may be compressed.
pub const COMPRESSION: Format = 3;
/// The newest format that this version reads. It reads all earlier ones too.
pub const NEWEST: Format = 3;

/// The setting that holds the agreed format as a JSON number.
const SETTING: &str = "format";

impl Snapshot {
    /// The format that all replicas have agreed on. It never decreases.
    pub fn format(&self) -> Format {
        of(&self.find(CONFIGURATION, "", SETTING))
    }
}

/// The agreed format of a state with these objects.
pub fn of<'a>(objects: impl IntoIterator<Item = &'a Arc<Object>>) -> Format {
    let is_setting = |key: &Key| key.resource == CONFIGURATION && &*key.name == SETTING;
    let setting = objects.into_iter().find(|it| is_setting(&it.key));
    let format = setting.and_then(|it| serde_json::from_slice(&it.bytes()).ok());
    // Every replica reads the first format, so it is also safe if the setting does not decode.
    format.unwrap_or(FIRST)
}

/// The proposal that records an agreement on `format`, which is newer than that of `snapshot`.
pub fn agreement(snapshot: &Snapshot, format: Format) -> Proposal {
    let key = Key::new(CONFIGURATION, "", SETTING);
    let header = Header::default();
    let bytes = format.to_string().into();
    Proposal::transaction(match snapshot.get(&key) {
        Some(setting) => {
            vec![Op::Update { key, pre: Precondition::revision(setting.revision), header, bytes }]
        }
        // Versions that only know format 1 do not look at the setting, but cannot decode an object
        // with a creator. So they refuse to restore any archive that contains it.
        None => {
            let attribution = Attribution {
                key: key.clone(),
                user: "system:kontiki".into(),
                unix_ms: 0,
                contents: Vec::new(),
            };
            vec![Op::Create { key, header, bytes }, Op::Attribute(attribution)]
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, State};

    #[test]
    fn agreed_format_rises_and_is_unreadable_for_format_1() {
        let mut state = State::new();
        assert_eq!(state.snapshot().format(), FIRST);
        for format in [2, 3] {
            let proposals = vec![agreement(&state.snapshot(), format)];
            let applied = state.apply(format.into(), 1, Command::Batch { proposals });
            assert_eq!(state.snapshot().format(), format);
            let versions: Vec<u8> = applied.puts.iter().map(|it| it.encode()[0]).collect();
            assert_eq!(versions, [2]);
        }
    }
}
