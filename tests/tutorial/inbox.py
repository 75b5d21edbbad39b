"""inbox.py ADDRESS: prints the URL of a webhook at this address, and then each notification that the webhook receives."""

import signal
import sys

from testbed.inbox import Inbox

print(Inbox(sys.argv[1]).url)
signal.pause()
