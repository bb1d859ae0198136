"""`supervisor files`: prints where the manual, the files for deployment and the example handlers are."""

from supervisor.core.runtime.package import shipped_files_dir
from supervisor.tools.cli import output
from supervisor.tools.cli.options import Json


def files(as_json: Json = False) -> None:
    """Print the directory that contains the manual (docs/), deployment files (deploy/) and example handlers."""

    if as_json:
        output.print_json({"directory": str(shipped_files_dir())})
    else:
        print(shipped_files_dir())
