"""Recognizes the exception with which Python's debugger quits."""

import traceback


def is_quit(error: BaseException | None) -> bool:
    """Whether *error* comes from `quit` or the end of input at a breakpoint. Python 3.14 calls sys.exit for that."""
    if isinstance(error, SystemExit):
        return any(
            one.filename.endswith(("/pdb.py", "\\pdb.py")) for one in traceback.extract_tb(error.__traceback__, -1)
        )
    return (type(error).__module__, type(error).__name__) == ("bdb", "BdbQuit")
