"""type_password.py PASSWORD COMMAND...: runs a command on a terminal, and types the password whenever the command asks for one."""

import os
import pty
import re
import sys

PROMPT = re.compile(rb"Password for [^\n]*: $")
printed = bytearray()


def read_and_answer(terminal: int) -> bytes:
    chunk = os.read(terminal, 1 << 16)
    printed.extend(chunk)
    if PROMPT.search(printed):
        os.write(terminal, f"{sys.argv[1]}\n".encode())
    return chunk


sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[2:], read_and_answer)))
