//! Reads the releases that a cluster has recorded.

use anyhow::{Context as _, Result, bail};
use kontiki_client::objects::ObjectClient;
use kontiki_releases::{List, Outcome, PATH, Release, StoredContents, project_name};

use super::contents::Contents;

/// A series of releases, which share one lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    pub namespace: String,
    pub name: String,
}

impl Project {
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: project_name(name) }
    }

    pub(super) fn path(&self) -> String {
        format!("{PATH}/{}/{}", self.namespace, self.name)
    }

    /// The project's releases, newest first.
    pub async fn releases(&self, objects: &ObjectClient) -> Result<Vec<Release>> {
        let mut releases = list(objects, &self.namespace).await?;
        releases.retain(|it| it.project == self.name);
        Ok(releases)
    }

    /// The objects of a release. Also returns whether the current user made that release.
    pub async fn contents(&self, objects: &ObjectClient, number: u64) -> Result<(Contents, bool)> {
        let response = objects.send("GET", &format!("{}/{number}", self.path()), None).await?;
        let stored: StoredContents = serde_json::from_value(response.json()?)?;
        let contents = Contents::decode(&stored.contents)
            .with_context(|| format!("the record of release {number} is damaged"))?;
        Ok((contents, stored.is_own))
    }
}

/// The releases of all projects in a namespace.
pub async fn list(objects: &ObjectClient, namespace: &str) -> Result<Vec<Release>> {
    let response = objects.send("GET", &format!("{PATH}/{namespace}"), None).await?;
    if response.code == 404 {
        bail!("the cluster keeps no releases. Upgrade it with `kontiki upgrade`.");
    }
    let list: List = serde_json::from_value(response.json()?)?;
    Ok(list.items)
}

/// The release that a project runs. `releases` are those of one project, newest first.
pub fn current(releases: &[Release]) -> Option<&Release> {
    releases.iter().find(|it| it.outcome.took_effect())
}

/// The number of the release to which `undo` goes back by default. That is the last one that
/// succeeded before the current one. If the current one has itself gone back, the search starts
/// from where it went, so that a second `undo` does not bring back the release that was undone.
///
/// The number 0 stands for the state before the first recorded release.
pub fn previous(releases: &[Release]) -> Option<u64> {
    let mut origin = current(releases)?.number;
    for release in releases {
        let has_succeeded = release.outcome == Outcome::Succeeded;
        match release.restores {
            Some(restored) if release.number == origin && has_succeeded => origin = restored,
            _ if release.number < origin && has_succeeded => return Some(release.number),
            _ => {}
        }
    }
    (origin > 0 && releases.last()?.number == 1).then_some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_skips_failed_releases_and_those_that_were_undone() {
        use Outcome::{Failed, RolledBack, Running, Succeeded};
        let previous_of =
            |history: &[(Outcome, Option<u64>)]| {
                let numbered = history.iter().zip(1..).map(|(&(outcome, restores), number)| {
                    Release { number, outcome, restores, ..Release::default() }
                });
                let mut releases = Vec::from_iter(numbered);
                releases.reverse();
                previous(&releases)
            };
        let good = (Succeeded, None);
        assert_eq!(previous_of(&[]), None);
        assert_eq!(previous_of(&[good]), Some(0));
        assert_eq!(previous_of(&[good, good, (RolledBack, None), (Running, None)]), Some(1));
        assert_eq!(previous_of(&[good, good, (Failed, None)]), Some(2));
        assert_eq!(previous_of(&[good, (Failed, None), good]), Some(1));
        assert_eq!(previous_of(&[good, good, good, (Succeeded, Some(2))]), Some(1));
        assert_eq!(previous_of(&[good, good, (Failed, Some(1))]), Some(2));
        assert_eq!(previous_of(&[good, (Succeeded, Some(0))]), None);
    }
}
