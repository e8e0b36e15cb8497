"""A plugin for pytest: Hypothesis does not shrink failures, because any failure catches a mutant."""

from hypothesis import Phase, settings

settings.register_profile("unshrunk", derandomize=True, phases=[Phase.explicit, Phase.reuse, Phase.generate])
settings.load_profile("unshrunk")
