"""Defines the object that commands and migrations from before cluster version 3 see as `self.context`."""

from oarlock.typed.command_context import Context, Scheduler


class LegacyContext(Context):
    __slots__ = ()

    def _timers(self) -> Scheduler:
        """Rejects the use of timers with AttributeError.

        Release 0.2.0 also raised AttributeError. The exception type must not change, because it is stored in the
        command's result.
        """
        raise AttributeError(
            "timers need cluster version 3, which becomes active when every member runs a version of Oarlock that"
            " supports timers"
        )
