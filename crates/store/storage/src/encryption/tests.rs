//! Tests of the keyring's life cycle: creation, rotation, keys of received snapshots, and deletion
//! of old keys.

use std::os::unix::fs::PermissionsExt;

use super::*;

fn config(dir: &Path) -> EncryptionConfig {
    EncryptionConfig {
        keyring: dir.join("pki").join(KEYRING_FILE),
        resources: ResourceSet::default(),
    }
}

fn encrypt(encryptor: &Encryptor) -> Vec<u8> {
    let mut out = Vec::new();
    encryptor.encrypt(b"place", b"plain", &mut out);
    out
}

#[test]
fn keyring_is_private_and_survives_a_restart_at_each_step_of_a_rotation() {
    let temp = tempfile::tempdir().unwrap();
    let config = config(temp.path());
    let encryptor = Encryptor::open(&config).unwrap();
    assert!(!config.keyring.exists(), "the keyring must not be written before `save`");
    encryptor.save().unwrap();
    let mode = std::fs::metadata(&config.keyring).unwrap().permissions();
    assert_eq!(mode.mode() & 0o777, 0o600);
    assert!(encryptor.finish_migration(encryptor.epoch()).unwrap());
    let old = encrypt(&encryptor);
    assert!(Encryptor::open(&config).unwrap().is_migrated());

    encryptor.rotate(1).unwrap();
    let again = Encryptor::open(&config).unwrap();
    for encryptor in [&encryptor, &again] {
        assert_eq!((encryptor.rotation(), encryptor.keys().len()), (1, 2));
        assert!(!encryptor.is_migrated());
        assert_eq!(encryptor.decrypt(b"place", &old).unwrap(), b"plain");
        assert!(
            !encryptor.uses_current_key(&old) && encryptor.uses_current_key(&encrypt(encryptor))
        );
    }
    assert!(again.finish_migration(again.epoch()).unwrap());
    let last = Encryptor::open(&config).unwrap();
    assert!(last.is_migrated());
    let error = last.decrypt(b"place", &old).unwrap_err();
    let gone = encryptor.keys()[1].id;
    assert_eq!(error, CryptoError::NoKey(gone));
    let error = last.to_error(error, Path::new("state"), "secrets/default/x").to_string();
    assert!(
        error.contains(&gone.to_string()) && error.contains(KEYRING_FILE) && !error.contains('\n'),
        "{error}"
    );
}

#[test]
fn changing_the_resources_requires_a_migration() {
    let temp = tempfile::tempdir().unwrap();
    let config = config(temp.path());
    let encryptor = Encryptor::open(&config).unwrap();
    assert!(encryptor.finish_migration(encryptor.epoch()).unwrap());
    for resources in [ResourceSet::NONE, ResourceSet::from_names(["secrets", "configmaps"])] {
        let other = EncryptionConfig { resources, ..config.clone() };
        assert!(!Encryptor::open(&other).unwrap().is_migrated());
    }
}

#[test]
fn keys_of_a_received_snapshot_are_kept_until_it_is_migrated() {
    let temp = tempfile::tempdir().unwrap();
    let one = temp.path().join("1");
    let two = temp.path().join("2");
    let source = Encryptor::open(&config(&one)).unwrap();
    let target = Encryptor::open(&config(&two)).unwrap();
    let record = encrypt(&source);
    let epoch = target.epoch();
    let incoming = target.add_incoming_keys(source.export().as_bytes()).unwrap();
    assert!(!target.finish_migration(target.epoch()).unwrap(), "a snapshot is being received");
    assert_eq!(target.decrypt(b"place", &record).unwrap(), b"plain");
    assert!(target.uses_current_key(&encrypt(&target)), "the current key must not change");
    drop(incoming);
    assert!(!target.finish_migration(epoch).unwrap(), "the epoch is outdated");
    let reopened = Encryptor::open(&config(&two)).unwrap();
    assert_eq!(reopened.decrypt(b"place", &record).unwrap(), b"plain");
    assert!(target.finish_migration(target.epoch()).unwrap());
    assert!(target.decrypt(b"place", &record).is_err());
    drop(target.add_incoming_keys(b"").unwrap());
    assert!(!target.is_migrated(), "plain files must be migrated too");
    assert!(target.add_incoming_keys(b"kontiki-keyring 9").is_err());
    assert!(target.add_incoming_keys(&vec![b'x'; KEYRING_BYTES + 1]).is_err());
}
