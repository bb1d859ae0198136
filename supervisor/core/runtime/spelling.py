"""Recognizes a misspelt name of an environment variable."""


def is_misspelling(name: str, setting: str) -> bool:
    """Whether *name* is *setting* with one character added, left out or changed. Case does not matter.

    A leading underscore turns a variable off on purpose, and the prefix `SUPERVISORD_` belongs to another program.
    """
    name = name.upper()
    if name == setting or name.startswith(("_", "SUPERVISORD_")) or abs(len(name) - len(setting)) > 1:
        return False
    shorter, longer = sorted((name, setting), key=len)
    at = next((index for index, char in enumerate(shorter) if char != longer[index]), len(shorter))
    return shorter[at + (len(shorter) == len(longer)) :] == longer[at + 1 :]


def misspelling_problem(name: str, setting: str) -> str:
    """The line that refuses the variable *name*."""
    shown_name = name if name.isprintable() else ascii(name)
    return f"{shown_name} is not a setting, and {setting} is not set: correct its name, or unset it"
