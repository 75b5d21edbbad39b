//! Writes the audit log to a file. It parses the audit policy, and writes the API server's audit
//! events in a background task.

mod file;

use anyhow::{Context as _, Result, bail};
use file::{LogFile, Rotation};
use kontiki_apiserver::audit::{AuditReceiver, Auditor};
use kontiki_base::clock::SystemClock;
use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_config::ServerConfig;
use kontiki_io::files;
use kontiki_policy::audit::Policy;
use kontiki_state::resource_set::ResourceSet;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A running audit log.
pub(super) struct AuditLog {
    pub(super) auditor: Auditor,
    stop: oneshot::Sender<()>,
    writer: JoinHandle<()>,
}

impl AuditLog {
    /// Returns `None` if no audit log is configured.
    pub(super) fn start(config: &ServerConfig) -> Result<Option<Self>> {
        let (policy, path) = match (&config.audit_policy_file, &config.audit_log_file) {
            (None, None) => return Ok(None),
            (Some(policy), Some(path)) => (policy, path),
            (Some(_), None) => bail!("audit-policy-file requires audit-log-file"),
            (None, Some(_)) => bail!("audit-log-file requires audit-policy-file"),
        };
        let policy = read_policy(&files::read(policy)?)
            .with_context(|| format!("cannot use {}", policy.display()))?;
        let clock = SystemClock::shared();
        let rotation = Rotation {
            max_size_bytes: config.audit_log_max_size * MEGABYTE,
            max_backups: config.audit_log_max_backup,
            max_age_days: config.audit_log_max_age,
        };
        let log = LogFile::open(path, rotation, clock.clone())?;
        let (auditor, entries) =
            Auditor::new(policy, clock, ResourceSet::new(config.encrypted_resources()?));
        let (stop, stopping) = oneshot::channel();
        let writer = spawn(TaskKind::Housekeeping, write(entries, log, stopping));
        Ok(Some(Self { auditor, stop, writer }))
    }

    /// Flushes the pending records and stops the writer.
    pub(super) async fn close(self) {
        let _ = self.stop.send(());
        let _ = self.writer.await;
    }
}

/// The unit of upstream's `--audit-log-maxsize`.
const MEGABYTE: u64 = 1024 * 1024;

fn read_policy(text: &str) -> Result<Policy> {
    let tree: serde_json::Value = serde_saphyr::from_str(text).map_err(|error| {
        let text = error.to_string();
        anyhow::anyhow!("{}", text.lines().next().unwrap_or_default().to_owned())
    })?;
    Policy::from_json(tree).map_err(anyhow::Error::msg)
}

async fn write(mut entries: AuditReceiver, mut log: LogFile, mut stopping: oneshot::Receiver<()>) {
    loop {
        let lines = tokio::select! {
            lines = entries.lines() => lines,
            _ = &mut stopping => None,
        };
        let is_last = lines.is_none();
        let lines = lines.unwrap_or_else(|| entries.ready_lines());
        let written = tokio::task::spawn_blocking(move || {
            let written = log.append(&lines);
            (log, written)
        });
        // A panic of the writer ends the process anyway.
        let Ok((returned, written)) = written.await else {
            return;
        };
        log = returned;
        if let Err(error) = written {
            METRICS.audit_errors_total.inc();
            tracing::error!("failed to write the audit log: {error:#}");
        }
        if is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_errors_are_single_lines() {
        let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: Metadata\n";
        read_policy(policy).unwrap();
        for broken in [
            "rules: [",
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: []\n",
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: Some\n",
        ] {
            let error = format!("{:#}", read_policy(broken).unwrap_err());
            assert!(!error.contains('\n') && !error.is_empty(), "{error}");
        }
    }

    #[tokio::test]
    async fn a_log_without_a_policy_is_refused() {
        let config = ServerConfig {
            audit_log_file: Some("/nonexistent/audit.log".into()),
            ..ServerConfig::default()
        };
        let error = AuditLog::start(&config).err().unwrap().to_string();
        assert!(error.contains("audit-policy-file"), "{error}");
    }
}
