"""Lists the project's template folders, which `manage.py supervisor run --reload` watches."""

from pathlib import Path

from django.template import engines
from django.template.autoreload import get_template_directories


def template_folders() -> list[Path]:
    """The folders that `runserver` watches, and those of other engines such as Jinja2.

    Installed packages are left out. So is a folder that contains the whole project, in which jobs may write files.
    """
    names = [*get_template_directories(), *(name for engine in engines.all() for name in engine.template_dirs)]
    folders = {Path(name).resolve() for name in names}
    return sorted(
        folder for folder in folders if "site-packages" not in folder.parts and not Path.cwd().is_relative_to(folder)
    )
