"""A table that loses nothing on a narrow screen.

If its columns do not fit beside each other, the widest ones go below each row:

      id  status  queue  tries
    ────────────────────────────
    4711  dead    mail     5/5
        kind: shop.notifications.tasks.send_order_confirmation
        error: TimeoutError: smtp.example did not answer

Always true: no line is wider than the screen, and no value is cut. An id or a name is broken only if it is longer than
a line, so people can copy it.
"""

from typing import Final

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table
from rich.text import Text

_LEAST_FOLDED: Final = 30  # a narrower column of sentences is hard to read
_WIDE_GAP: Final = 3  # between the columns of rich's table
_GAP: Final = 2
_INDENT: Final = 4


class FittedTable(Table):
    """A table of texts. Columns with `no_wrap` hold one line; the others hold sentences, which may be folded."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        columns = [
            [console.render_str(cell) if isinstance(cell, str) else cell for cell in (column.header, *column.cells)]
            for column in self.columns
        ]
        texts = [[cell for cell in column if isinstance(cell, Text)] for column in columns]
        widths = [max(cell_len(line) for cell in column for line in cell.plain.split("\n")) for column in texts]
        least = [
            width if column.no_wrap else min(width, _LEAST_FOLDED)
            for column, width in zip(self.columns, widths, strict=True)
        ]
        if sum(least) + _WIDE_GAP * len(least) - 1 <= options.max_width:
            yield from super().__rich_console__(console, options)
        else:
            yield from self._narrow(console, options.max_width, list(zip(*texts, strict=True)), widths)

    def _narrow(self, console: Console, room: int, rows: list[tuple[Text, ...]], widths: list[int]) -> RenderResult:
        beside = [place for place, column in enumerate(self.columns) if column.no_wrap or place == 0]

        def needed() -> int:
            return sum(widths[place] + _GAP for place in beside) - _GAP

        while len(beside) > 1 and needed() > room:
            beside.remove(max(beside[1:], key=widths.__getitem__))
        head, *body = rows
        if self.title:
            yield Text(str(self.title), style="bold")
        yield Text()
        yield Text(self._line(head, beside, widths).plain, style="bold")
        yield Text("-" * min(room, needed()) if console.options.ascii_only else "─" * min(room, needed()))
        for row in body:
            yield self._line(row, beside, widths)
            for place, value in enumerate(row):
                if place not in beside and value.plain not in ("", "-"):
                    below = Text.assemble((f"{head[place].plain}: ", "dim"), value)
                    for line in below.wrap(console, max(1, room - _INDENT), overflow="fold"):
                        line.rstrip()
                        yield Text.assemble(" " * _INDENT, line)
        yield Text()

    def _line(self, row: tuple[Text, ...], beside: list[int], widths: list[int]) -> Text:
        cells = []
        for place in beside:
            space = " " * (widths[place] - row[place].cell_len)
            right = self.columns[place].justify == "right"
            cells.append(Text.assemble(space, row[place]) if right else Text.assemble(row[place], space))
        line = Text(" " * _GAP, overflow="fold").join(cells)
        line.rstrip()
        return line
