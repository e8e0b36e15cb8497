"""Runs the system commands that set up and inject faults."""

import subprocess


class CommandFailed(AssertionError):
    """A system command exited with a nonzero status."""


def run(*command: object, given: str = "", seconds: float = 20) -> str:
    """Runs a command with `given` as its input, and returns its output. Raises CommandFailed if it fails."""
    arguments = [str(part) for part in command]
    done = subprocess.run(arguments, input=given, capture_output=True, text=True, timeout=seconds)
    if done.returncode:
        raise CommandFailed(
            f"`{' '.join(arguments)}` exited with status {done.returncode}: {done.stderr.strip()} {given}"
        )
    return done.stdout
