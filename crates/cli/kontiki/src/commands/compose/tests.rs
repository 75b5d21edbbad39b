//! A file with everything in it, and the objects and notes that come of it, as they stand in `tests/`.

use super::*;

#[test]
fn a_file_becomes_these_objects() {
    let folder = PathBuf::from(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/commands/compose/tests"
    ));
    let notes = Notes::default();
    let mut loaded = load::load(&[folder.join("compose.yaml")], &notes).unwrap();
    loaded.folder = PathBuf::from("/srv/shop");
    let project = project::convert(loaded, None, &[], &notes).unwrap();
    let notes = notes
        .into_vec()
        .into_iter()
        .map(|note| format!("# {note}\n"));
    let found = notes.collect::<String>() + &manifest(&project).unwrap();
    let golden = folder.join("objects.yaml");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&golden, &found).unwrap();
    }
    assert_eq!(found, std::fs::read_to_string(golden).unwrap());
}
