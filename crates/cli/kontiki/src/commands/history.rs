//! `kontiki history KIND/NAME`: lists the versions of an object, who wrote them, and what changed.

use anyhow::Result;
use serde_json::json;

use crate::kubeconfig::Which;
use crate::objects::Objects;
use crate::versions::{Change, History, Subject};
use crate::{output, secrets};

/// Changed fields that a line names.
const NAMED: usize = 3;

/// Show the recent versions of an object.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) of: Of,
    /// Print JSON, with the objects
    #[arg(long)]
    json: bool,
    /// Include the values of a Secret in the JSON
    #[arg(long, requires = "json")]
    show_secrets: bool,
}

/// Selects an object
#[derive(Debug, clap::Args)]
pub(super) struct Of {
    /// The object, such as deployment/web or, as kubectl takes it too, deployment web
    #[arg(value_name = "KIND/NAME", required = true, num_args = 1..=2)]
    object: Vec<String>,
    /// Its namespace [default: that of the kubeconfig]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    which: Which,
}

impl Of {
    /// Connects to the cluster, and resolves the object's kind.
    pub(super) async fn find(&self) -> Result<(Objects, Subject)> {
        let objects = Objects::connect(&self.which).await?;
        let object = self.object.join("/");
        let subject = Subject::parse(&objects, &object, self.namespace.as_deref())?;
        Ok((objects, subject))
    }

    /// Also reads the object's history.
    pub(super) async fn read(&self) -> Result<(Objects, Subject, History)> {
        let (mut objects, subject) = self.find().await?;
        let history = subject.history(&mut objects).await?;
        if history.versions.is_empty() {
            let since = history.since;
            anyhow::bail!(
                "there is no {} and has been none since revision {since}",
                self.object.join("/")
            );
        }
        Ok((objects, subject, history))
    }
}

/// Reads and prints.
pub async fn run(args: Args) -> Result<()> {
    let (_, _, history) = args.of.read().await?;
    if args.json {
        let versions = history.versions.iter().map(|version| {
            let (by, at) = version.author();
            let object = if args.show_secrets {
                version.object.clone()
            } else {
                secrets::masked(&version.object)
            };
            json!({"revision": version.revision, "change": word(version.change), "by": by, "time": at,
                "object": object})
        });
        output::json(&json!({"since": history.since, "versions": versions.collect::<Vec<_>>()}));
        return Ok(());
    }
    let mut rows = Vec::new();
    for (idx, version) in history.versions.iter().enumerate() {
        let before = idx.checked_sub(1).map(|before| &history.versions[before]);
        let changes = before.map_or_else(Vec::new, |before| version.differences(before));
        let mut fields: Vec<&str> = changes.iter().map(|it| it.path.as_str()).collect();
        let more = fields.len().saturating_sub(NAMED);
        fields.truncate(NAMED);
        let mut what = match version.change {
            Change::Changed => fields.join(", "),
            other => word(other).to_owned(),
        };
        if more > 0 {
            what += &format!(" and {more} more");
        }
        let (by, at) = version.author();
        rows.push(vec![version.revision.to_string(), at, by, what]);
    }
    output::table(&["REVISION", "TIME", "BY", "CHANGE"], &rows);
    Ok(())
}

fn word(change: Change) -> &'static str {
    match change {
        Change::Kept => "(as it was when history begins)",
        Change::Created => "created",
        Change::Changed => "changed",
        Change::Deleted => "deleted",
    }
}
