"""Defines the state machine for the tests of live queries."""

from dataclasses import dataclass

from oarlock import Index, Machine, Rejected, Table, command, query


@dataclass
class Score:
    player: int
    points: int


class Board(Machine):
    scores: Table[int, int]
    notes: Table[str, str]
    by_points = Index("scores", lambda points: points)

    @command
    def set(self, player: int, points: int | None) -> None:
        if points is None:
            self.scores.pop(player, None)
        else:
            self.scores[player] = points

    @command
    def fill(self, start: int, stop: int, points: int) -> None:
        for player in range(start, stop):
            self.scores[player] = points

    @command
    def note(self, name: str, text: str, times: int = 1) -> None:
        self.notes[name] = text * times

    @query
    def points(self, player: int) -> int | None:
        return self.scores.get(player)

    @query
    def between(self, start: int, stop: int) -> list[Score]:
        return [Score(*row) for row in self.scores.items(start=start, stop=stop)]

    @query
    def best(self) -> Score | None:
        row = self.by_points.last()
        return Score(*row) if row else None

    @query
    def players(self) -> int:
        return len(self.scores)

    @query
    def indirect(self, player: int) -> int | None:
        """Reads a different row, depending on the state."""
        return self.scores.get(self.scores.get(player, 0))

    @query
    def last_of(self, players: list[int]) -> int | None:
        """Changes its argument."""
        return self.scores.get(players.pop())

    @query
    def total(self, players: list[int]) -> int:
        return sum(self.scores.get(player, 0) for player in players)

    @query
    def text(self, name: str) -> str:
        return self.notes.get(name, "")

    @query
    def inverse(self, player: int) -> float:
        if player not in self.scores:
            raise Rejected("there is no such player", code="unknown_player")
        return 1 / self.scores[player]

    @query
    def now(self) -> float:
        return self.context.time

    @query
    def commands(self) -> int:
        return self.context.index

    @query
    def dice(self) -> float:
        return self.context.random.random()
