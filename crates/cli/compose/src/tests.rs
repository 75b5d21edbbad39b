//! Golden test: converts `tests/compose.yaml`, which uses every feature, and compares with `tests/objects.yaml`.

use std::path::PathBuf;

use super::*;

#[test]
fn conversion_matches_golden_file() {
    let folder = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests"));
    let warnings = Warnings::default();
    let mut loaded = load(
        &Options {
            files: vec![folder.join("compose.yaml")],
            ..Options::default()
        },
        &warnings,
    )
    .unwrap();
    loaded.folder = PathBuf::from("/srv/shop");
    let project = convert(loaded, None, &[], &warnings).unwrap();
    let warnings = warnings
        .into_vec()
        .into_iter()
        .map(|note| format!("# {note}\n"));
    let found = warnings.collect::<String>() + &project.to_yaml().unwrap();
    let golden = folder.join("objects.yaml");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&golden, &found).unwrap();
    }
    assert_eq!(found, std::fs::read_to_string(golden).unwrap());
}
