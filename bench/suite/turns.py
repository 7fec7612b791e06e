"""Runs programs in turns of milliseconds, so that they share the speed of a core.

A virtual core can lose half of its speed for seconds, without any sign in the noise or on the other cores.

A program asks for a turn by printing an empty line, and starts that turn when it has read a line. Its other lines hold
its figures. With /dev/null as its input, it therefore runs alone without waiting.
"""

from __future__ import annotations

import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack

from bench.suite import machine
from bench.suite.workspace import ROOT

Commands = Mapping[str, Sequence[object]]


def take_turns(commands: Commands, number: int, on_one_core: bool = True) -> dict[str, Sequence[float]]:
    """Runs the round with that number, and returns the figures of each program."""
    with ExitStack() as stack:
        programs = {}
        for name, command in commands.items():
            words = [str(word) for word in command]
            process = subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            programs[name] = Program(stack.enter_context(process))
        # The programs prepare themselves at the same time, on all cores.
        waiting = [program for program in programs.values() if program.wants_turn()]
        if on_one_core:
            for program in waiting:
                machine.pin(program.process.pid, machine.core_of_round(number))
        while waiting:
            for program in waiting.copy():
                program.start_turn()
                if not program.wants_turn():
                    waiting.remove(program)
    return {name: program.figures for name, program in programs.items()}


class Program:
    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process
        self.figures: list[float] = []

    def start_turn(self) -> None:
        assert self.process.stdin
        self.process.stdin.write(b"\n")
        self.process.stdin.flush()

    def wants_turn(self) -> bool:
        """Waits until the program asks for a turn or exits."""
        assert self.process.stdout
        for line in self.process.stdout:
            if line == b"\n":
                return True
            self.figures += map(float, line.split())
        if self.process.wait():
            raise subprocess.CalledProcessError(self.process.returncode, self.process.args)
        return False
