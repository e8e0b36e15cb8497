"""Formats the quantities in the overview's sentences."""


def pluralize(count: int, noun: str) -> str:
    """Returns the count with a noun that has a regular plural, as in "1 failure" and "2 failures"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def format_duration(seconds: float) -> str:
    """Formats a duration as a whole number, rounded down. Uses the largest unit for which the number is at least 2."""
    for unit, size in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{int(seconds // size)} {unit}"
    return f"{int(seconds)} s"
