"""The only operator, who does what the notifications say and looks at nothing else."""

import itertools
import json
import re
import time

from testbed.waiting import until

# The grace period of the service that receives the heartbeats, which come every minute.
HEARTBEAT_GRACE_S = 150
# An outage of the site that is longer than this must have been reported.
LASTING_S = 180


class OnCall:
    def __init__(self, cluster, inbox):
        self.cluster, self.inbox = cluster, inbox
        self.n_read, self.stated_loss_s = 0, 0

    def open_messages(self, at):
        latest = {it["id"]: it for it in self.inbox.messages[:] if it["time"] <= at}
        return [it for it in latest.values() if it["status"] == "firing"]

    def wait_for_alarm(self, subject, reasons, by_heartbeat=True):
        """Returns the message that names the subject, or True if the heartbeats have stopped, after which people look at all machines."""

        def alarm():
            for message in self.open_messages(time.monotonic()):
                if message["finding"]["reason"] in reasons and subject in message["text"]:
                    return message
            return by_heartbeat and time.monotonic() > self.inbox.heartbeats[-1] + HEARTBEAT_GRACE_S

        return until(f"the fault of {subject} is reported", alarm, 600)

    def retire(self, machine):
        message = self.wait_for_alarm(machine, ["NodeNotReady"], by_heartbeat=False)
        command = re.search("`(kontiki retire [^`]*)`", message["text"])[1]

        def has_succeeded():
            outcome, _, code = self.cluster.sh(f"set +e; {command} --yes --json; printf '|%s' $?").rpartition("|")
            self.stated_loss_s += sum(it.get("lostSeconds") or 0 for it in json.loads(outcome or "{}").get("claims", []))
            return code == "0"

        until(f"`{command}` succeeds", has_succeeded)

    def restore_namespace(self, name):
        message = self.wait_for_alarm(name, ["NamespaceDeleted"], by_heartbeat=False)
        for command in re.findall("`(kontiki [^`]*)`", message["finding"]["remedy"]["text"]):
            print(f"  running `{command}`")
            self.cluster.sh(command)

    def run_remedies(self):
        unread = self.inbox.messages[self.n_read :]
        self.n_read += len(unread)
        for message in unread:
            remedy = message["finding"]["remedy"]
            commands = [remedy["command"]] if remedy.get("command") else re.findall("`(kontiki volume delete [^`]*)`", remedy["text"])
            for command in commands if message["status"] == "firing" else []:
                print(f"  running `{command}`:", self.cluster.sh(f"exec 2>&1; {command}", check=False).strip())

    def wait_until_errors_end(self):
        """An error that stayed open would pass for the report of the next outage."""
        until("all errors are reported as over", lambda: not self.has_open_error(time.monotonic()), 600)

    def has_open_error(self, at):
        return any(it["finding"]["severity"] == "error" for it in self.open_messages(at))

    def check_reported(self, outages):
        beats = itertools.pairwise([*self.inbox.heartbeats, time.monotonic()])
        alarms = [earlier + HEARTBEAT_GRACE_S for earlier, later in beats if later > earlier + HEARTBEAT_GRACE_S]
        for start, end in outages:
            if end - start > LASTING_S:
                is_reported = any(start < it < end for it in alarms) or any(map(self.has_open_error, range(int(start), int(end))))
                assert is_reported, f"the site was down for {end - start:.0f} s without a message"
