"""Builds gRPC's interoperability client and h2spec, in the versions that go.mod names."""

from pathlib import Path

from tools.programs.go_build import program

MODULE = Path(__file__).parent


def interop_client() -> Path:
    return program("grpc-interop-client", MODULE, "google.golang.org/grpc/interop/client")


def h2spec() -> Path:
    return program("h2spec", MODULE, "github.com/summerwind/h2spec/cmd/h2spec")


def build() -> None:
    h2spec()
    interop_client()
