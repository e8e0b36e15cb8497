from oarlock.cli import main
from oarlock.cli.processes import stop_with_parent

stop_with_parent()
main()
