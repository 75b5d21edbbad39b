//! Tests that a repository that Kontiki wrote at commit 21fc088e stays usable. That version took
//! four backups, kept two, and pruned the rest.

use super::*;

const REPOSITORY: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/golden/volume-repository-v1");
const PASSWORD: &str = "3a2862f6503e13932cf356e499d457e71c3f00664a80bf964e1ef879a9b63328";

#[test]
fn repository_of_an_earlier_release_restores_before_and_after_a_prune() {
    let password = serde_json::from_value(PASSWORD.into()).unwrap();
    let fixture = Fixture { password, ..Fixture::in_memory() };
    let copied =
        Command::new("cp").args(["-r", REPOSITORY]).arg(fixture.path("repository")).status();
    assert!(copied.unwrap().success());
    let old = fixture.open().list().unwrap().backups;
    assert_eq!(old.iter().map(|it| it.number).collect::<Vec<_>>(), [3, 4]);
    let numbers: String = (1..=10_000).map(|n| format!("{n}\n")).collect();

    // A prune only marks unused packs, and a prune on the next day deletes them. Run for three
    // days, to check the backups before and after both steps.
    for day in 0..3 {
        let repository = fixture.open_with(fixture.files(), NOW_MS + day * DAY_MS);
        for backup in &old {
            let expected = Contents::from([
                ("dir".into(), None),
                ("dir/numbers".into(), Some(numbers.clone().into_bytes())),
                ("empty".into(), None),
                ("version".into(), Some(format!("{}\n", backup.number).into_bytes())),
            ]);
            assert_eq!(
                fixture.read_backup(&repository, &backup.id).unwrap(),
                (expected, Vec::new())
            );
        }
        let verification = repository.verify().unwrap();
        assert!(
            verification.damaged.is_empty() && verification.findings.is_empty(),
            "{verification:?}"
        );
        let new = fixture.back_up_to(&repository, |_| {}).unwrap();
        repository.apply_retention(&new, 1).unwrap();
    }
}
