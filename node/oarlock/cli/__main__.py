from oarlock.cli import main
from oarlock.cli.process.parent_death import stop_with_parent

stop_with_parent()
main()
