"""CronJobs: what their policies of concurrency let run."""

from jobs import job
from support import MERGE, Space, everywhere, kubectl, same, scenario, settle, timestamp, until, word


def cron(*args, schedule="@every 1h", policy="Allow", **more):
    return {"schedule": schedule, "concurrencyPolicy": policy, "jobTemplate": {"spec": job(*args)}, **more}


def make_due(space, name, seconds_ago):
    """Backdates the last run of a CronJob that runs every hour, so that the next run was due some seconds ago."""
    space.patch("cronjobs", name, {"status": {"lastScheduleTime": timestamp(-3600 - seconds_ago)}}, MERGE, "status")


def run_by_hand(space, cronjob, name):
    kubectl("-n", space.name, "create", "job", name, f"--from=cronjob/{cronjob}")


def active(space, name):
    return [it["name"] for it in space.get("cronjobs", name).get("status", {}).get("active") or []]


@scenario
def cron_job_replaces_its_own_jobs_only():
    """Upstream's "should replace jobs when ReplaceConcurrent"; a Job made by hand from it stays."""
    with Space() as space:
        space.make("cronjobs", "it", cron("--exit", "0", "600", policy="Replace"))
        make_due(space, "it", 600)
        first = until("a run", lambda: active(space, "it"), 90)
        run_by_hand(space, "it", "manual")
        make_due(space, "it", 300)
        until("another run", lambda: (now := active(space, "it")) and now != first, 90)
        names = [it["metadata"]["name"] for it in space.list("jobs") if not it["metadata"].get("deletionTimestamp")]
        assert "manual" in names and first[0] not in names, f"{names}, first {first}"
        assert "manual" not in active(space, "it"), active(space, "it")
        until("an event of the deletion", lambda: space.events("SuccessfulDelete", "it"))
        # An active job that somebody deletes is missed, and said to be.
        space.delete("jobs", active(space, "it")[0])
        until("missed", lambda: space.events("MissingJob", "it"), 70)


@scenario
def cron_job_forbids_a_second_run():
    """Upstream's "should not schedule new jobs when ForbidConcurrent"; a Job made by hand holds up nothing."""
    with Space() as space:
        space.make("cronjobs", "it", cron("--exit", "0", "600", policy="Forbid"))
        run_by_hand(space, "it", "manual")
        make_due(space, "it", 600)
        first = until("a run", lambda: active(space, "it"), 90)
        same(len(first), 1, "active")
        make_due(space, "it", 300)
        until("a run is left out", lambda: space.events("JobAlreadyActive", "it"), 90)
        same(active(space, "it"), first, "active")
        same(len(space.list("jobs")), 2, "jobs")


@scenario
def cron_job_that_is_suspended_runs_nothing():
    """Upstream's "should not schedule jobs when suspended"."""
    with Space() as space:
        space.make("cronjobs", "it", cron("--once", schedule="*/1 * * * *", suspend=True))
        make_due(space, "it", 0)
        settle()
        same((space.list("jobs"), active(space, "it")), ([], []), "jobs")
        space.patch("cronjobs", "it", {"spec": {"suspend": False}})
        until("a run after it is resumed", lambda: space.list("jobs"))


@scenario
def cron_job_endpoints():
    """Upstream's "should support CronJob API operations"."""
    with Space() as space:
        tag = word()
        spec = cron("--once", schedule="* */1 * * ?", suspend=True)
        for name in ("one", "two", "three"):
            space.make("cronjobs", name, spec, labels={"e2e": tag})
        for found in (space.list("cronjobs", f"e2e={tag}"), everywhere("cronjobs", f"e2e={tag}")):
            same(len(found), 3, "listed")
        space.patch("cronjobs", "one", {"metadata": {"annotations": {"patched": "true"}}})
        got = space.change("cronjobs", "one", lambda it: it["metadata"]["annotations"].update(updated="true"))
        same(got["metadata"]["annotations"], {"patched": "true", "updated": "true"}, "annotations")
        last = timestamp()
        patch = {"metadata": {"annotations": {"patchedstatus": "true"}}, "status": {"lastScheduleTime": last}}
        got = space.patch("cronjobs", "one", patch, MERGE, "status")
        same((got["status"]["lastScheduleTime"], got["metadata"]["annotations"].get("patchedstatus")), (last, "true"), "status")
        got = space.change("cronjobs", "one", lambda it: it["status"].update(lastScheduleTime=last), "status")
        same(got["status"]["lastScheduleTime"], last, "status after an update")
        same(space.get("cronjobs", "one", "status")["metadata"]["uid"], got["metadata"]["uid"], "uid")
        space.delete("cronjobs", "one")
        space.delete_all("cronjobs", f"e2e={tag}")
