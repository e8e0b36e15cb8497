"""The entry point of an archiver's Pod, which runs `oarlock` with its arguments unless the Pod is a copy.

A backup tool can start a copied Deployment before the operator sees it. That Pod has the original's addresses,
credentials and owner name, so it must not run (safety rule 38, copy isolation).
"""

import os
import sys

from ..backups.job_protocol import NAMESPACE_VARIABLE, identify_kubernetes

PROGRAM = (sys.executable, "-c", "from oarlock.cli import main; main()")
HOME_VARIABLE = "OARLOCK_ARCHIVER_HOME"  # NAMESPACE@KUBERNETES, as the operator rendered it
ROOT_CA_VARIABLE = "OARLOCK_KUBERNETES_CA"  # the CA of the Kubernetes cluster in which the Pod runs


def main() -> None:
    home = os.environ[HOME_VARIABLE]
    actual = f"{os.environ[NAMESPACE_VARIABLE]}@{identify_kubernetes(os.environ.get(ROOT_CA_VARIABLE, ''))}"
    if actual != home:
        sys.exit(f"this archiver does not start, because it was copied from {home} to {actual}")
    os.execv(PROGRAM[0], [*PROGRAM, *sys.argv[1:]])


if __name__ == "__main__":
    main()
