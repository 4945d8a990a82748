"""A program that prints a greeting with its arguments, counts input lines, and fails on empty input."""

import sys

from wit_world import exports
from wit_world.imports import environment, exit


class Run(exports.Run):
    """`wasi:cli/run`."""

    def run(self) -> None:
        # The interpreter was started when the component was built, so `sys.argv`
        # and `os.environ` hold the values from build time.
        greeting = dict(environment.get_environment()).get("GREETING", "Hello")
        print("python:", greeting, *environment.get_arguments()[1:])
        lines = sum(1 for _ in sys.stdin)
        if lines == 0:
            print("python: no input", file=sys.stderr)
            sys.stdout.flush()
            exit.exit_with_code(3)
        print(lines, "lines")
