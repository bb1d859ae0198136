"""Passwords that need quoting."""

PASSWORDS = [
    "p@ssw0rd!",
    "a#b%c/d",
    "q?r:s t",
    "@#%/?: x",
    "100%zz",
    "%41bc%",
    "it's \\ quoted",
    "ends@",
    "12/ab@cd",
    "x&y=z",
]


def quoted(password: str) -> str:
    escaped = password.replace("\\", "\\\\").replace("'", "\\'")
    return f"'{escaped}'"
