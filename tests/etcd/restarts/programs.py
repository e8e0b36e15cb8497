"""Builds the Go workload in this directory."""

from pathlib import Path

from tools.programs import go_build


def build() -> Path:
    return go_build.program("restarts", Path(__file__).parent)


if __name__ == "__main__":
    print(build())
