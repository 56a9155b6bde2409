"""Runs a command in a pseudo-terminal and types input at its prompts."""

import os
import pty
import select
import signal
import termios
import time

LFLAG_INDEX = 3


def is_echo_off(terminal):
    """Whether terminal echo is off."""
    return not termios.tcgetattr(terminal)[LFLAG_INDEX] & termios.ECHO


def run(args, env, lines, timeout, at_once, stop_after):
    """Types one of `lines` at each password prompt. Returns the terminal output and the exit code.

    `at_once` turns echo off and types without waiting for prompts. The process is killed after `stop_after` output lines.
    """
    process, terminal = pty.fork()
    if process == 0:
        # Background jobs inherit an ignored SIGINT.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        if at_once:
            modes = termios.tcgetattr(0)
            modes[LFLAG_INDEX] &= ~termios.ECHO
            termios.tcsetattr(0, termios.TCSANOW, modes)
        os.execve(args[0], args, env)
    output, prompt_start, lines = b"", 0, list(lines)
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline and not (stop_after and output.count(b"\n") >= stop_after):
        # The prompt appears before echo is turned off, so wait for both.
        if lines and (at_once or output[prompt_start:].endswith(b": ")) and is_echo_off(terminal):
            prompt_start = len(output)
            os.write(terminal, lines.pop(0))
        if not select.select([terminal], [], [], 0.01)[0]:
            continue
        try:
            output += os.read(terminal, 4096)
        except OSError:
            # The child has closed the terminal.
            break
    else:
        os.kill(process, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(os.waitpid(process, 0)[1])
    os.close(terminal)
    return b"".join(output.splitlines(True)[:stop_after]), code
