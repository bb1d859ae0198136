"""No module of the package imports itself through others, not even inside of a function."""

from graphlib import TopologicalSorter

import grimp


def test_the_imports_have_no_cycle():
    graph = grimp.build_graph("supervisor", exclude_type_checking_imports=True, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    order = list(TopologicalSorter(imports).static_order())  # its error names a circle
    assert order.index("supervisor.errors") < order.index("supervisor.tools.cli.app")
