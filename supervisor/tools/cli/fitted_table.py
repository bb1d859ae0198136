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

_MIN_FOLDED_WIDTH: Final = 30  # a narrower column of sentences is hard to read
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
        min_widths = [
            width if column.no_wrap else min(width, _MIN_FOLDED_WIDTH)
            for column, width in zip(self.columns, widths, strict=True)
        ]
        if sum(min_widths) + _WIDE_GAP * len(min_widths) - 1 <= options.max_width:
            yield from super().__rich_console__(console, options)
        else:
            yield from self._render_narrow(console, options.max_width, list(zip(*texts, strict=True)), widths)

    def _render_narrow(
        self, console: Console, max_width: int, rows: list[tuple[Text, ...]], widths: list[int]
    ) -> RenderResult:
        inline_columns = [index for index, column in enumerate(self.columns) if column.no_wrap or index == 0]

        def inline_width() -> int:
            return sum(widths[index] + _GAP for index in inline_columns) - _GAP

        while len(inline_columns) > 1 and inline_width() > max_width:
            inline_columns.remove(max(inline_columns[1:], key=widths.__getitem__))
        header, *body = rows
        if self.title:
            yield Text(str(self.title), style="bold")
        yield Text()
        yield Text(self._render_row(header, inline_columns, widths).plain, style="bold")
        yield Text(
            "-" * min(max_width, inline_width()) if console.options.ascii_only else "─" * min(max_width, inline_width())
        )
        for row in body:
            yield self._render_row(row, inline_columns, widths)
            for index, value in enumerate(row):
                if index not in inline_columns and value.plain not in ("", "-"):
                    detail = Text.assemble((f"{header[index].plain}: ", "dim"), value)
                    for line in detail.wrap(console, max(1, max_width - _INDENT), overflow="fold"):
                        line.rstrip()
                        yield Text.assemble(" " * _INDENT, line)
        yield Text()

    def _render_row(self, row: tuple[Text, ...], inline_columns: list[int], widths: list[int]) -> Text:
        cells = []
        for index in inline_columns:
            padding = " " * (widths[index] - row[index].cell_len)
            is_right_aligned = self.columns[index].justify == "right"
            cells.append(Text.assemble(padding, row[index]) if is_right_aligned else Text.assemble(row[index], padding))
        line = Text(" " * _GAP, overflow="fold").join(cells)
        line.rstrip()
        return line
