import signal

from oarlock.base.child_process import stop_with_parent
from oarlock.cli import main

stop_with_parent(signal.SIGTERM)
main()
