//! Tests of the encodings: golden bytes that must decode forever, limits, and malformed input.

use std::path::PathBuf;

use kontiki_base::random::{Random, SeededRandom};
use kontiki_base::resources::{CONFIG_MAPS, PODS};

use super::*;
use crate::{Object, OpResult};

fn header() -> Header {
    Header {
        uid: Arc::from("0b8c"),
        labels: [(Arc::from("app"), Arc::from("web"))].into(),
        fields: crate::Fields::new(&[("spec.nodeName", "n1")]),
        owners: vec![Arc::from("77aa")],
        deleting: true,
    }
}

fn every_op() -> Vec<Op> {
    let key = Key::new(PODS, "default", "web");
    let pre = Precondition { uid: Some(Arc::from("0b8c")), revision: Some(300) };
    let bytes = Bytes::from_static(br#"{"metadata":{"name":"web"}}"#);
    vec![
        Op::Create { key: key.clone(), header: header(), bytes: bytes.clone() },
        Op::Update { key: key.clone(), pre: pre.clone(), header: header(), bytes },
        Op::Delete { key: key.clone(), pre },
        Op::Check { key, pre: Precondition::NONE, not_deleting: true },
    ]
}

fn batch() -> Command {
    let proposal = Proposal { ops: every_op(), atomic: true, fence: Some(7), id: 1 << 40 };
    Command::Batch { proposals: vec![proposal, Proposal::default()] }
}

fn golden(name: &str, encoded: &[u8]) -> Vec<u8> {
    golden_file(&format!("state-v1-{name}.bin"), encoded)
}

/// Compares with a file in `tests/golden`. Only `KONTIKI_GOLDEN=write` writes a file that is
/// missing; one that exists is never rewritten.
pub(crate) fn golden_file(name: &str, encoded: &[u8]) -> Vec<u8> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden");
    let path = folder.join(name);
    if !path.exists() && std::env::var_os("KONTIKI_GOLDEN").is_some_and(|value| value == "write") {
        std::fs::write(&path, encoded).unwrap();
    }
    let stored = std::fs::read(&path).unwrap_or_else(|error| {
        panic!("{}: {error}; KONTIKI_GOLDEN=write writes it", path.display())
    });
    assert_eq!(
        stored, encoded,
        "{name}: the encoding changed; append, or take another version byte"
    );
    stored
}

#[test]
fn golden_bytes_of_version_1_decode() {
    let compact = Command::Compact { below: 12 };
    let value = Bytes::from_static(b"{\"level\":1}");
    let configure = Command::Configure { name: Arc::from("level"), value };
    for (name, command) in [("batch", batch()), ("compact", compact), ("configure", configure)] {
        assert_eq!(Command::decode(&golden(name, &command.encode())).unwrap(), command);
    }
    let bytes = Bytes::from_static(br#"{"metadata":{"name":"web"}}"#);
    let object = Object::new(Key::new(PODS, "default", "web"), 300, 12, header(), bytes);
    assert_eq!(Object::decode(&golden("object", &object.encode())).unwrap(), object);
    let results = vec![
        OpResult::Done { revision: 300, object: None },
        OpResult::AlreadyExists { current: 2 },
        OpResult::NotFound,
        OpResult::Conflict { current: 3, uid_mismatch: true },
        OpResult::Deleting,
        OpResult::Fenced { term: 4 },
        OpResult::Aborted,
    ];
    let stored = golden("results", &OpResult::encode_all(&results));
    assert_eq!(OpResult::decode_all(&stored).unwrap(), results);
}

#[test]
fn batch_of_encoded_proposals_equals_the_encoded_batch() {
    let Command::Batch { proposals } = batch() else { unreachable!("`batch` returns a batch") };
    let encoded: Vec<_> = proposals.iter().map(|proposal| Bytes::from(proposal.encode())).collect();
    assert_eq!(Command::encode_batch(&encoded, 3)[3..], batch().encode()[..]);
}

#[test]
fn malformed_input_is_an_error_and_never_panics() {
    let good = batch().encode();
    assert!(batch().size_bytes() + 64 >= good.len(), "the size estimate is too low");
    let random = SeededRandom::new(1);
    for _ in 0..20_000 {
        let mut bad = good.clone();
        let idx = random.below(bad.len() as u64) as usize;
        bad[idx] = random.bits() as u8;
        bad.truncate(1 + random.below(good.len() as u64) as usize);
        if let Ok(command) = Command::decode(&bad) {
            assert_eq!(Command::decode(&command.encode()).unwrap(), command);
        }
    }
    let mut long = good;
    long.push(0);
    let error = Command::decode(&long).unwrap_err().to_string();
    assert!(error.contains("1 trailing bytes"), "{error}");
    assert_eq!(Command::decode(&[2]).unwrap_err(), DecodeError::Version(2));
}

#[test]
fn proposals_beyond_the_limits_are_rejected() {
    let check = every_op().pop().unwrap();
    let many = Proposal::batch(vec![check; limits::PROPOSAL_OPS + 1]);
    assert!(Proposal::decode(&many.encode()).unwrap_err().to_string().contains("at most 4096"));
    let key = Key::new(CONFIG_MAPS, "default", "big");
    let bytes = Bytes::from(vec![b'x'; limits::OBJECT_BYTES + 1]);
    let big = Proposal::batch(vec![Op::Create { key, header: header(), bytes }]);
    assert!(matches!(big.check_limits(), Err(DecodeError::TooLarge { .. })));
    let uid = "u".repeat(limits::PROPOSAL_BYTES);
    let padded = Proposal::batch(vec![Op::Delete {
        key: Key::new(PODS, "a", "b"),
        pre: Precondition::uid(uid.as_str()),
    }]);
    assert!(matches!(padded.check_limits(), Err(DecodeError::TooLarge { .. })));
    let committed = Command::Batch { proposals: vec![many, big, padded] };
    assert!(committed.size_bytes() >= committed.encode().len());
    assert_eq!(
        Command::decode(&committed.encode()).unwrap(),
        committed,
        "committed entries must decode regardless of the limits"
    );
    let nameless = Op::Delete { key: Key::new(PODS, "a", ""), pre: Precondition::NONE };
    let nameless = Proposal::batch(vec![nameless]);
    assert!(matches!(nameless.check_limits(), Err(DecodeError::Invalid(_))));
}
