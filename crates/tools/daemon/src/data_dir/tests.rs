//! Tests the checks of a data directory, with made-up mount tables.

use std::fs;

use tempfile::TempDir;

use super::*;

/// An installed replica whose data directory is `disk/server` below the returned root.
fn installed() -> (TempDir, PathBuf, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().canonicalize().unwrap();
    fs::create_dir_all(root.join(CONFIG_DIR)).unwrap();
    let dir = DataDir::new(&root.join("disk/server"), Some(&root.join("etc/kontiki/server.toml")));
    (temp, root, dir)
}

#[test]
fn fstab_entries_above_and_below_the_directory_must_be_mounted() {
    let (_temp, root, dir) = installed();
    for (point, is_needed) in
        [("disk", true), ("disk/server", true), ("disk/server/store", true), ("disk/serve", false)]
    {
        let point = root.join(point);
        fs::write(&dir.fstab, format!("/dev/a / ext4\n/dev/b {} ext4 nofail", point.display()))
            .unwrap();
        assert_eq!(dir.check_against(&[]).is_err(), is_needed, "{point:?}");
        dir.check_against(&[point]).unwrap();
    }
}

#[test]
fn recorded_mount_is_needed_until_the_config_names_another_disk() {
    let (_temp, root, dir) = installed();
    let mounted = [root.clone(), root.join("disk")];
    dir.write_record(&mounted).unwrap();
    dir.check_against(&mounted).unwrap();
    let error = dir.check_against(&mounted[..1]).unwrap_err().to_string();
    assert!(error.contains("disk, which is not mounted"), "{error}");
    DataDir { path: root.join("other"), ..dir }.check_against(&[]).unwrap();
}

#[test]
fn only_the_first_cluster_may_be_founded() {
    let (_temp, root, dir) = installed();
    dir.check_no_second_cluster().unwrap();
    dir.write_record(&[]).unwrap();
    assert!(dir.check_no_second_cluster().is_err());
    fs::create_dir_all(&dir.path).unwrap();
    fs::write(dir.path.join(IDENTITY), "").unwrap();
    dir.check_no_second_cluster().unwrap();
    assert!(DataDir { path: root.join("typo"), ..dir }.check_no_second_cluster().is_err());
}

#[test]
fn config_elsewhere_gets_no_record() {
    let dir = DataDir::new(Path::new("data"), Some(Path::new("/home/me/server.toml")));
    assert_eq!((dir.record_file, dir.fstab), (None, "/etc/fstab".into()));
}

#[test]
fn directory_of_the_same_name_counts_as_replaced() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("data");
    fs::create_dir(&path).unwrap();
    let opened = fs::File::open(&path).unwrap();
    assert!(!watch::is_replaced(&opened, &path));
    fs::remove_dir(&path).unwrap();
    assert!(watch::is_replaced(&opened, &path));
    fs::create_dir(&path).unwrap();
    assert!(watch::is_replaced(&opened, &path));
}
