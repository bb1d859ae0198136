"""The table of forms: runs what users write on the last release and on this tree, and compares the two.

A *form* is a way to write a function, an argument or a result, or to pass headers on. A *place* takes a user's
function, as a handler or a compensation does. A *cell* is one form in one place: a small module that is generated from
both. The earlier release supplies the expected values, so the table states none.

    table.py, places.py --> cells.py --> observing.py, once per release --> comparing.py <-- differences.py

kit.py has the names that forms can use, and client.py enqueues the cells and reads their results. Both run on each
release, so they use only its public interface.
"""
