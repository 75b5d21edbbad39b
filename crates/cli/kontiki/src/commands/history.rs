//! `kontiki history KIND/NAME`: lists the versions of an object, who wrote them, and what changed.

use anyhow::Result;
use kontiki_actions::history;
use kontiki_client::history::{ChangeType, History, ObjectRef};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use kontiki_io::output;
use serde_json::json;

use crate::format::FormatArgs;

/// Maximum number of changed fields that a row lists.
const MAX_LISTED_FIELDS: usize = 3;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) target: ObjectArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// Include the values of a Secret in the objects that JSON and YAML contain
    #[arg(long, requires = "FormatArgs")]
    show_secrets: bool,
}

/// The arguments that select an object.
#[derive(Debug, clap::Args)]
pub(super) struct ObjectArgs {
    /// The object, as deployment/web or deployment web
    #[arg(value_name = "KIND/NAME", required = true, num_args = 1..=2)]
    object: Vec<String>,
    /// Its namespace [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

impl ObjectArgs {
    /// Connects to the cluster, and resolves the object's kind.
    pub(super) async fn find(&self) -> Result<(ObjectClient, ObjectRef)> {
        let objects = ObjectClient::connect(&self.kubeconfig).await?;
        let object = self.object.join("/");
        let object_ref = ObjectRef::parse(&objects, &object, self.namespace.as_deref())?;
        Ok((objects, object_ref))
    }

    /// Also reads the object's history.
    pub(super) async fn read(&self) -> Result<(ObjectClient, ObjectRef, History)> {
        let (objects, object_ref) = self.find().await?;
        let history = history::read(&objects, &object_ref, &self.object.join("/")).await?;
        Ok((objects, object_ref, history))
    }
}

pub async fn run(args: Args) -> Result<()> {
    let (_, _, history) = args.target.read().await?;
    if args.format.is_document() {
        let versions = history.versions.iter().map(|version| {
            let (author, time) = version.author();
            let object = if args.show_secrets {
                version.object.clone()
            } else {
                secrets::masked(&version.object)
            };
            json!({"revision": version.revision, "change": describe(version.change), "by": author, "time": time,
                "object": object})
        });
        let document = json!({"since": history.since, "versions": versions.collect::<Vec<_>>()});
        return args.format.print(&document);
    }
    let mut rows = Vec::new();
    for (idx, version) in history.versions.iter().enumerate() {
        let changes = history::differences_at(&history, idx);
        let mut fields: Vec<&str> = changes.iter().map(|it| it.path.as_str()).collect();
        let more = fields.len().saturating_sub(MAX_LISTED_FIELDS);
        fields.truncate(MAX_LISTED_FIELDS);
        let mut summary = match version.change {
            ChangeType::Changed => fields.join(", "),
            other => describe(other).to_owned(),
        };
        if more > 0 {
            summary += &format!(" and {more} more");
        }
        let (author, time) = version.author();
        rows.push(vec![version.revision.to_string(), time, author, summary]);
    }
    output::table(&["REVISION", "TIME", "BY", "CHANGE"], &rows);
    Ok(())
}

fn describe(change: ChangeType) -> &'static str {
    match change {
        ChangeType::Initial => "(as it was when history begins)",
        ChangeType::Created => "created",
        ChangeType::Changed => "changed",
        ChangeType::Deleted => "deleted",
    }
}
