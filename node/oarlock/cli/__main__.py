import signal

from oarlock.cli import main
from oarlock.cli.interrupts import exit_at_once_on_interrupt

exit_at_once_on_interrupt()

from oarlock.base.child_process import stop_with_parent  # noqa: E402  # Ctrl-C must be quiet during this import too.

stop_with_parent(signal.SIGTERM)
main()
