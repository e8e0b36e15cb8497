"""Properties are tried with the same examples in each run, so that a change is what makes one fail."""

import gc

from hypothesis import settings

settings.register_profile("default", derandomize=True, database=None)

gc.set_threshold(20_000)  # importing and collecting tests makes many objects that stay


def pytest_collection_finish() -> None:
    """No later collection of garbage goes through the modules and the tests again."""
    gc.freeze()
