"""Reads values from the text of a /metrics response."""


def metric(text: str, series: str, *, required: bool = True) -> float:
    """Returns the sum of the samples of `series`: a complete metric name, with any prefix of its labels."""
    prefixes = series if "{" in series else (f"{series} ", f"{series}{{")
    values = [float(line.rpartition(" ")[2]) for line in text.splitlines() if line.startswith(prefixes)]
    assert values or not required, f"{series} is not exported"
    return sum(values)
