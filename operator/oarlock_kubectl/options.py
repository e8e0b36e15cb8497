"""Defines the arguments and options that the commands share. The options have the same names as in kubectl."""

import re
from typing import Annotated

import typer

from oarlock_kubectl.global_flags import GIVEN_FLAGS, parse_request_timeout
from oarlock_kubectl.kubectl import Kubectl


def object_name(name: str | None) -> str | None:
    """Validates an object name, so that kubectl cannot mistake it for an option, a kind or a selector."""
    if name is not None and not re.fullmatch(r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?", name):
        rule = "use lower-case letters, digits, '-' and '.'"
        raise typer.BadParameter(f"{name!r} is not a valid name of a Kubernetes object: {rule}")
    return name


def optional_name(name: str) -> str | None:
    return name and object_name(name)


NameArgument = Annotated[
    str | None,
    typer.Argument(
        help="Name of the RaftCluster. It can be omitted if the namespace contains only one.",
        show_default=False,
        callback=object_name,
    ),
]
NamespaceOption = Annotated[
    str | None,
    typer.Option("--namespace", "-n", help="Namespace to use. The default is the namespace of the kubeconfig context."),
]
ContextOption = Annotated[
    str | None, typer.Option("--context", help="Name of the kubeconfig context. The default is the current context.")
]
KubeconfigOption = Annotated[
    str | None,
    typer.Option("--kubeconfig", help="Path of the kubeconfig file. The default is the same as for kubectl."),
]


def connect(namespace: str | None, context: str | None, kubeconfig: str | None) -> Kubectl:
    given = {"namespace": namespace, "context": context, "kubeconfig": kubeconfig}
    options = (*(f"--{name}={value}" for name, value in given.items() if value), *GIVEN_FLAGS.get())
    return Kubectl(options, parse_request_timeout(options)).logged_in()
