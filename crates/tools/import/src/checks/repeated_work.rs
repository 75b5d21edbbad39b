//! Reports the pods and Jobs that, once imported, would repeat work that the old cluster has done
//! or is still doing.

use crate::findings::{Findings, Topic};
use crate::object::{CRON_JOB, JOB, POD};
use crate::plan::Item;

pub fn check(item: &Item<'_>, findings: &mut Findings) {
    let object = item.source;
    let is_suspended = item.desired["spec"]["suspend"] == true;
    let was_active = item.existing.is_some_and(|it| it.spec()["suspend"] != true);
    if object.is_finished() || was_active {
        return;
    }
    let has_started = object.json["status"]["startTime"].is_string();
    let (problem, remedy) = match object.kind() {
        POD => (
            "The pod has no controller. Its copy starts at once and runs its command again, while \
             the original keeps running.",
            "If the pod must not run twice (for example, because it migrates a database), let it \
             finish or delete it before you import.",
        ),
        JOB if has_started => (
            "The Job has started in the old cluster. Its copy runs again from the beginning, and \
             repeats the completions that have succeeded.",
            "If the Job must not run twice, let it finish before you import.",
        ),
        JOB | CRON_JOB if !is_suspended => (
            "The copy is not suspended, so it runs in both clusters.",
            "Suspend the original after the import.",
        ),
        _ => return,
    };
    findings.add(Topic::Job, &object.key, problem, remedy);
}
