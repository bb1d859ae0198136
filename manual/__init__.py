"""The tools that make the manual and check it. They are for development, and not part of the installed package.

    python -m manual reference    writes the pages that are generated from the source (`make docs`)
    python -m manual site         builds the site into build/site (`make site`)
    python -m manual words        prints the word counts of the guides and the reference (`make words`)

    pages.py      the pages and their parts
    reference/    makes the pages of the reference from the source
    site/         builds the site
    words.py      counts the words

Elsewhere: the pages of settings and metrics (settings/document.py, metrics/__main__.py); the
tests (tests/manual/).
"""
