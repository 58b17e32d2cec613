"""The runner's side of the protocol in README.md: a driver as a child process."""

import json
import subprocess
import threading
from contextlib import suppress
from typing import Any

Answer = dict[str, Any]

# Long enough for a loaded machine. It only keeps a driver that hangs from blocking the run.
ANSWER_SECONDS_MAX = 90


class Failure(Exception):
    """A driver has answered wrongly, or not at all."""


class Driver:
    """A running driver."""

    def __init__(self, command: list[str], folder: str) -> None:
        self.process = subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def ask(self, op: str, **members: str) -> Answer:
        """Sends a request and returns its answer, which may be an error."""
        assert self.process.stdin and self.process.stdout
        request = json.dumps({"op": op, **members}, ensure_ascii=False, separators=(",", ":"))
        watchdog = threading.Timer(ANSWER_SECONDS_MAX, self.process.kill)
        watchdog.start()
        try:
            with suppress(BrokenPipeError):
                self.process.stdin.write(request.encode() + b"\n")
                self.process.stdin.flush()
            line = self.process.stdout.readline()
        finally:
            watchdog.cancel()
        if not line:
            raise Failure(f"{request}: no answer; the driver has ended with {self.process.wait()}")
        with suppress(ValueError):
            if isinstance(answer := json.loads(line), dict):
                return answer
        raise Failure(f"{request}: the answer is not a JSON object: {line!r}")

    def call(self, op: str, **members: str) -> Answer:
        """Sends a request that must succeed."""
        answer = self.ask(op, **members)
        if answer.get("error") is not None:
            raise Failure(f"{op} {members}: {answer}")
        return answer

    def finish(self) -> None:
        """Ends the driver's input, and checks that it exits by itself."""
        try:
            self.process.communicate(timeout=ANSWER_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            raise Failure("the driver does not exit at the end of its input") from None
        if self.process.returncode != 0:
            raise Failure(f"the driver has exited with {self.process.returncode}")

    def kill(self) -> None:
        """Kills the driver, if it still runs."""
        self.process.kill()
        self.process.wait()
