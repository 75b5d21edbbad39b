//! The lock and the releases of one project, and how each step of a command changes them. This
//! module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_apimachinery::time;
use kontiki_apiserver::User;
use kontiki_base::status::{Reason, Status};
use kontiki_releases::{
    Beginning, Collection, Commit, Ending, Holder, Image, MAX_IMAGES, MAX_OBJECTS, Outcome,
    Progress, Release, Reply, Step, Supervision,
};
use serde::{Deserialize, Serialize};

/// How many releases of a project are listed.
pub(crate) const MAX_RELEASES: usize = 30;
/// How many of those keep their objects. A Deployment keeps as many old ReplicaSets by default, and
/// those ReplicaSets keep the images of the releases in the cluster.
pub(crate) const MAX_WITH_CONTENTS: usize = 10;
/// Longer texts are truncated, so that a record stays small.
const MAX_MESSAGE_BYTES: usize = 1024;
const MAX_NAME_BYTES: usize = 400;
/// Only the newest releases keep their lists of images beyond this total.
const MAX_IMAGES_OF_PROJECT: usize = 400;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Project {
    pub namespace: String,
    pub name: String,
    /// Tells the project from one in an earlier namespace of the same name. It is empty while the
    /// namespace does not exist, because a release may create it.
    pub namespace_uid: String,
    pub lock: Option<Lock>,
    /// The newest release comes first.
    pub releases: Vec<Stored>,
    /// The token of the last release that was not kept because it changed nothing.
    pub unchanged_token: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Lock {
    pub token: String,
    pub author: Author,
    pub command: String,
    pub since_unix_ms: u64,
    /// Grows with each renewal. The leader watches this number instead of comparing clocks.
    pub n_renewals: u64,
    /// Whether the first of the project's releases is running under this lock.
    pub has_release: bool,
    pub supervision: Option<Supervision>,
    pub progress: Progress,
    /// Whether the holder has given up, so that the leader need not wait for the lease to run out.
    pub is_abandoned: bool,
    /// How many times a leader has taken the release over.
    pub n_takeovers: u32,
}

/// The authenticated user who took a lock. The cluster acts as this user if it ends the release.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Author {
    name: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
}

impl From<User> for Author {
    fn from(User { name, uid, groups, extra }: User) -> Self {
        Self { name, uid, groups, extra }
    }
}

impl From<Author> for User {
    fn from(Author { name, uid, groups, extra }: Author) -> Self {
        Self { name, uid, groups, extra }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Stored {
    pub release: Release,
    /// The token that finished the release, by which a repeated request is recognized.
    pub token: String,
    /// The ID of the release's Secret. It is empty once the contents have been dropped.
    pub contents_id: String,
    pub collections: BTreeSet<Collection>,
}

/// The facts about a request that come from the replica, not from the command.
pub(crate) struct Caller<'a> {
    pub user: &'a User,
    pub token: &'a str,
    pub now_unix_ms: u64,
    /// A random ID for the contents, if the step begins a release.
    pub contents_id: &'a str,
}

impl Project {
    pub fn is_empty(&self) -> bool {
        self.lock.is_none() && self.releases.is_empty()
    }

    /// Drops all releases except one that is running.
    pub fn forget_finished(&mut self) {
        self.releases.retain(|it| it.release.outcome == Outcome::Running);
    }

    /// The release that is running under the lock with this token.
    pub fn running(&self, token: &str) -> Option<&Stored> {
        self.lock.as_ref().filter(|it| it.token == token && it.has_release)?;
        self.releases.first()
    }

    /// Carries out a step. A step that was carried out before gets the same reply again.
    pub fn step(&mut self, caller: &Caller<'_>, step: &Step) -> Result<Reply, Status> {
        let token = caller.token;
        if matches!(step, Step::Forget) && self.is_empty() {
            return Ok(Reply::default());
        }
        let own = self.lock.as_mut().filter(|it| it.token == token && !it.is_abandoned);
        match (step, own) {
            (Step::Lock { command }, None) => return Ok(self.lock(caller, command)),
            (Step::Lock { .. }, Some(_)) => {}
            (Step::Begin(beginning), Some(lock)) => {
                if !std::mem::replace(&mut lock.has_release, true) {
                    lock.supervision = beginning.supervision;
                    let command = lock.command.clone();
                    self.begin(caller, command, beginning);
                }
            }
            (Step::Renew(progress), Some(lock)) => {
                lock.n_renewals += 1;
                lock.progress.stage = lock.progress.stage.max(progress.stage);
                lock.progress.written.extend(progress.written.range(..MAX_OBJECTS));
            }
            (Step::Finish(ending), Some(lock)) if lock.has_release => {
                self.finish(token, ending, caller.now_unix_ms);
                return Ok(self.finished(token).unwrap_or_default());
            }
            (Step::Finish(_), Some(_)) => return Err(Status::bad_request("no release has begun")),
            (Step::Finish(_), None) => return self.finished(token).ok_or_else(lost),
            (Step::Unlock, Some(lock)) if lock.has_release => lock.is_abandoned = true,
            (Step::Unlock, Some(_)) => self.lock = None,
            (Step::Unlock, None) => {}
            (Step::Forget, Some(_)) => {
                self.lock = None;
                self.releases.clear();
            }
            (Step::Begin(_) | Step::Renew(_) | Step::Forget, None) => return Err(lost()),
        }
        Ok(Reply { number: self.running(token).map(|it| it.release.number), ..Reply::default() })
    }

    fn lock(&mut self, caller: &Caller<'_>, command: &str) -> Reply {
        let Some(lock) = &self.lock else {
            self.lock = Some(Lock {
                token: caller.token.to_owned(),
                author: caller.user.clone().into(),
                command: truncated(command, MAX_NAME_BYTES),
                since_unix_ms: caller.now_unix_ms,
                ..Lock::default()
            });
            return Reply::default();
        };
        let holder = Holder {
            author: lock.author.name.clone(),
            command: lock.command.clone(),
            since: timestamp(lock.since_unix_ms),
            number: self.running(&lock.token).map(|it| it.release.number),
            is_cluster: lock.is_abandoned || lock.n_takeovers > 0,
        };
        Reply { holder: Some(holder), ..Reply::default() }
    }

    fn begin(&mut self, caller: &Caller<'_>, command: String, beginning: &Beginning) {
        let release = Release {
            namespace: self.namespace.clone(),
            project: self.name.clone(),
            number: self.releases.first().map_or(1, |it| it.release.number + 1),
            author: caller.user.name.clone(),
            command,
            started_at: timestamp(caller.now_unix_ms),
            commit: beginning.commit.as_ref().map(bounded_commit),
            restores: beginning.restores,
            ..Release::default()
        };
        let stored = Stored {
            release,
            token: String::new(),
            contents_id: caller.contents_id.to_owned(),
            collections: beginning.collections.clone(),
        };
        self.releases.insert(0, stored);
    }

    /// Ends the running release, and frees the lock. `ending.contents` must be set only if the
    /// contents have been stored.
    pub fn finish(&mut self, token: &str, ending: &Ending, now_unix_ms: u64) {
        self.lock = None;
        let Some((running, earlier)) = self.releases.split_first_mut() else { return };
        let current = earlier.iter().find(|it| it.release.outcome.took_effect());
        let is_in_order = current.is_some_and(|it| it.release.outcome == Outcome::Succeeded);
        let is_of_interest = running.release.restores.is_some()
            || ending.outcome == Outcome::RolledBack
            || ending.outcome == Outcome::Succeeded && !is_in_order;
        if ending.is_unchanged && !is_of_interest {
            self.releases.remove(0);
            token.clone_into(&mut self.unchanged_token);
            return;
        }
        token.clone_into(&mut running.token);
        let release = &mut running.release;
        release.outcome = ending.outcome;
        release.message = truncated(&ending.message, MAX_MESSAGE_BYTES);
        release.finished_at = Some(timestamp(now_unix_ms));
        release.has_contents = ending.contents.is_some();
        release.images =
            Vec::from_iter(ending.images.iter().take(MAX_IMAGES).map(|it| named(it, earlier)));
        self.prune();
    }

    /// The reply to a `Finish` that has been carried out.
    fn finished(&self, token: &str) -> Option<Reply> {
        match self.releases.iter().find(|it| it.token == token) {
            Some(stored) => Some(Reply { number: Some(stored.release.number), ..Reply::default() }),
            None => (self.unchanged_token == token || self.is_empty()).then(Reply::default),
        }
    }

    /// Drops old releases. However many releases fail, the last two that succeeded keep their
    /// contents, because a user may need to go back to them.
    fn prune(&mut self) {
        let mut position = 0;
        let mut n_succeeded = 0;
        let mut n_images = 0;
        self.releases.retain_mut(|stored| {
            let has_succeeded = stored.release.outcome == Outcome::Succeeded;
            position += 1;
            n_succeeded += usize::from(has_succeeded);
            n_images += stored.release.images.len();
            // Going back takes back each later release that has left changes, so those stay too.
            let is_needed = n_succeeded <= 2 && has_succeeded
                || n_succeeded < 2
                    && stored.release.outcome.took_effect()
                    && position <= MAX_RELEASES;
            if position > MAX_WITH_CONTENTS && !is_needed {
                stored.release.has_contents = false;
                stored.contents_id.clear();
                stored.collections.clear();
            }
            if n_images > MAX_IMAGES_OF_PROJECT {
                stored.release.images.clear();
            }
            position <= MAX_RELEASES || is_needed
        });
    }
}

fn lost() -> Status {
    Status::new(Reason::Gone, "this command no longer has the lock of the project")
}

/// Returns `image` with the commit under which an earlier release has recorded the same build.
fn named(image: &Image, earlier: &[Stored]) -> Image {
    let known = earlier.iter().flat_map(|it| &it.release.images).find(|it| it.image == image.image);
    Image {
        workload: truncated(&image.workload, MAX_NAME_BYTES),
        container: truncated(&image.container, MAX_NAME_BYTES),
        image: truncated(&image.image, MAX_NAME_BYTES),
        commit: known.unwrap_or(image).commit.as_ref().map(bounded_commit),
    }
}

fn bounded_commit(commit: &Commit) -> Commit {
    const MAX_ID_BYTES: usize = 64;
    const MAX_SUBJECT_BYTES: usize = 120;
    Commit {
        id: truncated(&commit.id, MAX_ID_BYTES),
        subject: truncated(&commit.subject, MAX_SUBJECT_BYTES),
        is_dirty: commit.is_dirty,
    }
}

fn truncated(text: &str, max_bytes: usize) -> String {
    text[..text.floor_char_boundary(max_bytes)].to_owned()
}

fn timestamp(unix_ms: u64) -> String {
    time::rfc3339(unix_ms / 1000 * 1000)
}
