//! The requests of an upgrade, for a process with fake binaries.

use std::fs;

use kontiki_proto::cluster::{
    CheckBinary, ConfirmTrial, FinishUpgrade, GetProcessStatus, ReceiveBinary,
};

use super::*;
use crate::binary::tests::{fake, inspect, older_fake};
use crate::folder::Folder;
use crate::{MAX_BINARY_BYTES, PART_BYTES};

/// A process in `dir/NAME`, whose installed binary is `dir/bin/kontiki`.
struct Process(Upgrader);

impl Process {
    fn start(dir: &Path, name: &str) -> Self {
        let data_dir = dir.join(name);
        let installed = dir.join("bin/kontiki");
        for folder in [&data_dir, &dir.join("bin")] {
            fs::create_dir_all(folder).unwrap();
        }
        if !installed.exists() {
            fs::write(&installed, fake(0)).unwrap();
        }
        let files = Files {
            folder: Folder::of(&data_dir),
            data_dir,
            own_path: installed.clone(),
            own_content: installed,
            replaceable_tree: None,
            digests: Vec::new(),
        };
        Self(Upgrader::with_files(files, Build::find(&fake(0)).unwrap(), true, false))
    }

    fn files(&self) -> tokio::sync::MutexGuard<'_, Files> {
        self.0.files.try_lock().unwrap()
    }

    fn ask(&self, action: Action) -> Result<ProcessResponse, Error> {
        let request = ProcessRequest { user: "admin".into(), action: Some(action) };
        self.0.answer(&mut self.files(), request, true)
    }

    fn receive(&self, part: ReceiveBinary) -> Result<u64, Error> {
        Ok(self.ask(Action::Receive(part))?.received_bytes)
    }

    /// Upgrades the process to the new binary, and only simulates the restarts.
    fn upgrade(&mut self) {
        self.receive(part(0, &new())).unwrap();
        let binary = self.files().verify(&new_digest()).unwrap();
        self.ask(begin("id")).unwrap();
        (self.0.is_on_trial, self.0.is_restarting) = (true, watch::Sender::new(false));
        assert!(matches!(self.ask(confirm("other")), Err(Error::NoTrial)));
        self.ask(confirm("id")).unwrap();
        (self.0.is_on_trial, self.0.is_restarting) = (false, watch::Sender::new(false));
        self.files().own_path = binary;
    }
}

fn new() -> Vec<u8> {
    fake(100)
}

fn new_digest() -> Digest {
    inspect(&new()).unwrap().digest
}

fn part(offset: u64, data: &[u8]) -> ReceiveBinary {
    ReceiveBinary {
        sha256: new_digest().to_string(),
        size_bytes: new().len() as u64,
        offset,
        data: data.to_vec().into(),
        link_from: String::new(),
    }
}

fn begin(id: &str) -> Action {
    Action::Begin(BeginTrial {
        trial_id: id.into(),
        sha256: new_digest().to_string(),
        timeout_s: 9,
    })
}

fn confirm(id: &str) -> Action {
    Action::Confirm(ConfirmTrial { trial_id: id.into() })
}

#[test]
fn older_package_is_told_to_start_the_upgraded_binary() {
    for (package, is_kept) in [(older_fake(), true), (fake(7), false)] {
        let dir = tempfile::tempdir().unwrap();
        let mut process = Process::start(dir.path(), "server");
        process.upgrade();
        fs::write(dir.path().join("bin/kontiki"), &package).unwrap();
        let warning = process.files().prevent_downgrade(&process.0.build, &mut None);
        assert_eq!(warning.unwrap().is_some(), is_kept);
        // Every version starts `current` instead of itself if its own hash is the recorded one.
        let record = process.files().folder.read().unwrap();
        let is_recorded = record.installed.unwrap().sha256 == inspect(&package).unwrap().digest;
        assert_eq!((is_recorded, record.current), (is_kept, Some(new_digest())));
    }
}

#[test]
fn older_binary_over_a_replaced_one_keeps_a_copy_of_the_running_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), "server");
    process.upgrade();
    let installed = dir.path().join("bin/kontiki");
    let running = dir.path().join("running");
    let mut files = process.files();
    files.replaceable_tree = Some(dir.path().to_owned());
    let mut record = files.folder.read().unwrap();
    files.install(&mut record).unwrap();
    // The process has restarted from the installed binary, and the upgrade's copy is gone.
    let copy = files.folder.binary(&new_digest());
    fs::rename(&copy, &running).unwrap();
    (files.own_path, files.own_content) = (installed.clone(), running);
    fs::write(&installed, older_fake()).unwrap();
    files.prevent_downgrade(&process.0.build, &mut None).unwrap();
    assert_eq!(files.folder.read().unwrap().current, Some(new_digest()));
    assert_eq!(fs::read(copy).unwrap(), new());
}

#[test]
fn transfer_is_resumed_bounded_and_checksummed() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), "server");
    assert_eq!(process.receive(part(0, &new()[..50])).unwrap(), 50);
    for repeated in [part(0, &new()[..50]), part(60, b"gap"), part(0, b"")] {
        assert_eq!(process.receive(repeated).unwrap(), 50);
    }
    assert!(matches!(process.receive(part(50, &new())), Err(Error::InvalidPart)));
    let large = |size_bytes| ReceiveBinary { size_bytes, ..part(50, &vec![0; PART_BYTES + 1]) };
    assert!(matches!(process.receive(large(MAX_BINARY_BYTES)), Err(Error::InvalidPart)));
    assert!(matches!(process.receive(large(MAX_BINARY_BYTES + 1)), Err(Error::TooLarge)));
    assert!(matches!(process.ask(begin("id")), Err(Error::Missing)));

    let mut damaged = new();
    damaged[70] = 1;
    process.receive(part(50, &damaged[50..])).unwrap();
    let check = Action::Check(CheckBinary { sha256: new_digest().to_string() });
    assert!(matches!(process.ask(check), Err(Error::Checksum)));
    assert_eq!(process.receive(part(0, b"")).unwrap(), 0);
}

#[test]
fn process_that_has_it_turned_off_only_tells_its_status() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), "server");
    process.0.is_enabled = false;
    let status = process.ask(Action::GetStatus(GetProcessStatus {})).unwrap().status;
    assert!(status.unwrap().disabled);
    for action in [Action::Receive(part(0, &new())), begin("id"), confirm("id")] {
        assert!(matches!(process.ask(action), Err(Error::Disabled)));
    }
    assert!(!process.files().folder.0.exists());
}

#[test]
fn only_one_trial_runs_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), "server");
    process.receive(part(0, &new())).unwrap();
    process.files().verify(&new_digest()).unwrap();
    process.ask(begin("first")).unwrap();
    process.ask(begin("first")).unwrap();
    assert!(matches!(process.ask(begin("second")), Err(Error::Busy)));
    assert!(matches!(process.receive(part(0, b"")), Err(Error::Busy)));
    // Only the binary on trial can confirm the trial.
    assert!(matches!(process.ask(confirm("first")), Err(Error::NoTrial)));
}

#[test]
fn running_binary_is_kept_for_going_back_if_a_package_has_replaced_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), "server");
    let installed = dir.path().join("bin/kontiki");
    let running = dir.path().join("running");
    fs::rename(&installed, &running).unwrap();
    fs::write(&installed, new()).unwrap();
    process.files().own_content = running;
    process.upgrade();

    let old_digest = inspect(&fake(0)).unwrap().digest;
    let kept = process.files().find(&old_digest).unwrap();
    assert_eq!(fs::read(kept.unwrap()).unwrap(), fake(0));
}

#[test]
fn shared_binary_is_only_replaced_where_no_package_owns_it() {
    let dir = tempfile::tempdir().unwrap();
    let [mut server, mut agent] = ["server", "agent"].map(|name| Process::start(dir.path(), name));
    server.upgrade();
    let link_from = server.files().folder.0.display().to_string();
    let linked = agent.receive(ReceiveBinary { link_from, ..part(0, b"") });
    assert_eq!(linked.unwrap(), new().len() as u64);
    agent.upgrade();

    let installed = || fs::read(dir.path().join("bin/kontiki")).unwrap();
    let finish = |process: &Process| {
        process.ask(Action::Finish(FinishUpgrade { install: true })).unwrap().note
    };
    assert!(finish(&server).contains("is unchanged"));
    assert_eq!(installed(), fake(0));
    server.files().replaceable_tree = Some(dir.path().join("bin"));
    for process in [&server, &agent] {
        assert!(finish(process).ends_with("is the new binary"));
        assert_eq!(process.files().folder.read().unwrap().current, None);
    }
    assert_eq!(installed(), new());
}

#[test]
fn process_may_be_taken_back_until_the_upgrade_is_finished() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Process::start(dir.path(), "server");
    let may_be_taken_back = |it: &Process| it.0.may_be_taken_back(&mut it.files()).unwrap();
    assert!(!may_be_taken_back(&server));
    server.upgrade();
    assert!(may_be_taken_back(&server));
    let finish = Action::Finish(FinishUpgrade { install: false });
    server.ask(finish).unwrap();
    assert!(!may_be_taken_back(&server));
}
