"""Runs a program at a terminal of its own and types at its prompts."""

import os
import pty
import select
import signal
import termios
import time

ECHO_AND_MORE = 3


def is_silent(terminal):
    """Whether what is typed now would not be shown."""
    return not termios.tcgetattr(terminal)[ECHO_AND_MORE] & termios.ECHO


def run(words, env, lines, limit, at_once, stop_after):
    """Types each of the lines when the program asks for a secret, and gives what the terminal showed and how it ended.

    `at_once` switches the echo off and waits for no prompt. After `stop_after` lines of output the program is killed.
    """
    process, terminal = pty.fork()
    if process == 0:
        # Whoever runs this in the background has it ignored.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        if at_once:
            modes = termios.tcgetattr(0)
            modes[ECHO_AND_MORE] &= ~termios.ECHO
            termios.tcsetattr(0, termios.TCSANOW, modes)
        os.execve(words[0], words, env)
    shown, seen, lines = b"", 0, list(lines)
    deadline = time.monotonic() + limit
    while time.monotonic() < deadline and not (stop_after and shown.count(b"\n") >= stop_after):
        # The prompt comes before the echo is switched off: both have to be there.
        if lines and (at_once or shown[seen:].endswith(b": ")) and is_silent(terminal):
            seen = len(shown)
            os.write(terminal, lines.pop(0))
        if not select.select([terminal], [], [], 0.01)[0]:
            continue
        try:
            shown += os.read(terminal, 4096)
        except OSError:
            # Nobody has it open any more.
            break
    else:
        os.kill(process, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])
    os.close(terminal)
    return b"".join(shown.splitlines(True)[:stop_after]), code
