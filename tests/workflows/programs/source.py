"""A program as Python source: a function `program(job, w, round, x)`, where `w` is a World.

Each branch passes one number `x` from statement to statement. Each effect gets it, and the program returns it. So a
value that reaches the wrong place changes all that follows.

Always true: an effect has a label that no other effect of the job has: its branch, a colon, its statement, and the
counters of the loops around it. The statement of a compensation begins with "undo".

Elsewhere: the names that the source uses (world.py).
"""

from contextlib import contextmanager
from typing import NamedTuple

from tests.workflows.programs.tree import ALWAYS, Program, walk

_CONCURRENT = ("together", "pool", "task")
_LIMITS = {
    None: "{}",
    "always": "0",
    "at first": "0 if job.token == 1 else {}",
    "later": "{} if job.token == 1 else -1",
}
"""The seconds of a time limit, by the runs in which its deadline has passed before it begins."""


class _At(NamedTuple):
    branch: str = "main"
    counters: tuple[str, ...] = ()
    x: str = "x"
    undo: bool = False

    def label(self, node, end=""):
        return _text(f"{self.branch}:{'undo' * self.undo}{node.number}{_counted(self.counters)}{end}")

    def counting(self, counter):
        return self._replace(counters=(*self.counters, counter))


def source(program: Program) -> str:
    return _Writer(program.plain, program.ways).program(program)


def _counted(counters):
    return "".join(f".{{{counter}}}" for counter in counters)


def _text(text):
    return f'f"{text}"' if "{" in text else f'"{text}"'


def _fails(node):
    return "ALWAYS" if node["fails"] == ALWAYS else node["fails"]


class _Writer:
    def __init__(self, plain, ways):
        self.ways = ways
        self.plain = plain
        self.async_, self.await_ = ("", "") if plain else ("async ", "await ")
        self.lines = []
        self.depth = 0

    def program(self, program):
        with self.suite(f"{self.async_}def program(job, w, round, x):"):
            if "keyed" in self.ways:
                with self.suite("if not round:"):
                    self.line(f'x = mix(x, {self.await_}job.receive("start"))')
            self.by_version()
            self.block(program.body, _At(counters=("round",) * bool(program.restarts)))
            self.by_version()
            if program.restarts:
                with self.suite(f"if round < {program.restarts}:"):
                    self.line("job.restart(**w.arguments, round=round + 1, x=x)")
            if "undone" in self.ways:
                self.line("w.give_up_once()")
            if "compensated" in self.ways and all(node.kind != "background" for node in program.body):
                self.line("w.may_give_up(x)")
            self.line("return x")
        if self.ways:
            self.line(f"# ways: {' '.join(self.ways)}")
        return "\n".join(self.lines) + "\n"

    def by_version(self):
        """Once a step is stored, all runs of a round must see the same version."""
        if "versioned" in self.ways:
            self.line(f'{self.await_}job.step(f"of version {{job.version}}", int)')
            self.line('w.saw(f"version.{round}", job.version)')

    def line(self, text):
        self.lines.append("    " * self.depth + text)

    @contextmanager
    def suite(self, head):
        self.line(head)
        self.depth += 1
        before = len(self.lines)
        yield
        if len(self.lines) == before:
            self.line("pass")
        self.depth -= 1

    def block(self, block, at):
        for node in block:
            getattr(self, f"{node.kind}_")(node, at)

    # ---- leaves

    def name(self, node):
        return _text(f"{node.kind} {node['name'] or node.number}")

    def item(self, at):
        """The last argument of a call."""
        return f", item={_text(at.branch + _counted(at.counters))}" if "items" in self.ways else ""

    def step_call(self, node, at, fails=None):
        name = self.name(node)
        function = "w.call" if self.plain == bool(node["other_colour"]) else "w.call_plain"
        label = f"Hidden({at.label(node)})" if node["hidden"] else at.label(node)
        clock = "w.clock()" if node["clock"] and self.item(at) else None  # only an item allows arguments to change
        arguments = [label, at.x, fails or _fails(node) or 0, None, clock]
        if node["guard"] == "key inside":
            function, arguments[3] = f"{function}_with_key", name
        elif node["guard"] == "key as argument":
            arguments[3] = f"job.step_key({name}{self.item(at)})"
        while not arguments[-1]:
            arguments.pop()
        given = ", ".join(map(str, arguments))

        def bound(function):
            if node["bound"] == "lambda" and node["guard"] != "key as argument":
                return f"lambda {', '.join(f'{one}={one}' for one in (at.x, *at.counters))}: {function}({given})"
            return f"partial({function}, {given})" if node["bound"] else function

        words = [name, bound(function), *([] if node["bound"] else [given])]
        if node["guard"] == "find":
            words.append(f"find={bound('w.find')}, **FIND_AFTER")
        if node["attempts"]:
            words.append(f"attempts={node['attempts']}, backoff={'PAUSE' if node['pauses'] else 'AT_ONCE'}")
        if node["limited"]:
            words.append("timeout=LONG")
        if node["undoes"] and node["guard"] in (None, "find"):
            return f"job.undo(w.finished({name}), {', '.join(words[1:])}{self.item(at)})"
        return f"job.step({', '.join(words)}{self.item(at)})"

    def step_(self, node, at, fails=None):
        self.line(f"{at.x} = w.saw({at.label(node)}, {self.await_}{self.step_call(node, at, fails)})")

    def transaction_(self, node, at, fails=None):
        label, limit = at.label(node), ", timeout=LONG" if node["limited"] else ""
        write = f"w.write{'_plain' * self.plain}, {label}, {at.x}, {fails or _fails(node) or 0}"
        call = f"job.step_transaction({self.name(node)}, {write}{limit}{self.item(at)})"
        self.line(f"{at.x} = w.saw({label}, {self.await_}{call})")

    def again_(self, node, at):
        counter = f"i{node.number}"
        inner = at.counting(counter)
        with self.suite(f"for {counter} in range(3):"):
            with self.suite("try:"):
                write = self.transaction_ if node["transaction"] else self.step_
                write(node, inner, f"int({counter} < {node['failures'] or 0})")
                self.line("break")
            with self.suite("except Boom as error:"):
                self.line(f"{at.x} = mix({at.x}, w.saw({inner.label(node)}, told(error)))")

    def sleep_call(self, node, at):
        times = f"{1 + node['longer']} * " if node["longer"] else ""
        return f"job.sleep({self.name(node)}, {times}SHORT{self.item(at)})"

    def sleep_(self, node, at):
        self.line(self.await_ + self.sleep_call(node, at))

    def wait_(self, node, at):
        call = f'job.wait_for(w.signal("{node["signal"]}"), timeout={node["timeout"]}{self.item(at)})'
        self.waited(node, at, f"{self.await_}{call}")

    def first_(self, node, at):
        signals = ", ".join(f'w.signal("{signal}")' for signal in node["signals"])
        call = f"job.wait_for_first([{signals}], timeout={node['timeout']}{self.item(at)})"
        self.waited(node, at, f"w.first({self.await_}{call})")

    def waited(self, node, at, value):
        self.line(f"w.race({at.label(node)})")
        seen = f"{at.x} = mix({at.x}, w.saw({at.label(node)}, "
        if node["timeout"] != "SHORT" or node["uncaught"]:
            self.line(f"{seen}{value}))")
            return
        with self.suite("try:"):
            self.line(f"{seen}{value}))")
        with self.suite("except SignalTimeout:"):
            self.line(f'{seen}"timeout"))')

    def receive_(self, node, at):
        """The handler's own branch has one topic for all. Whether a cancelled branch has received is open."""
        topic = '"main"' if node["shared"] and at.branch == "main" else at.label(node)
        topic += self.item(at)
        call = f"w.{node['how']}{'_plain' * self.plain}(job, {topic})" if node["how"] else f"job.receive({topic})"
        self.line(f"{at.x} = mix({at.x}, w.saw({at.label(node)}, {self.await_}{call}))")

    def children_(self, node, at):
        child = f"w.child({at.label(node, '/{k}')}, {at.x}, {_fails(node) or 0})"
        jobs = f"[{child} for k in range({node['count'] or 0})]"
        self.line(f"{at.x} = mix({at.x}, {self.await_}job.gather({self.name(node)}, {jobs}{self.item(at)}))")

    def chance_(self, node, at):
        """All runs must see the same. The oracle cannot, so it does not enter `x`."""
        call = f"{self.await_ * (node['call'] == 'now')}job.{node['call']}({self.item(at)[2:]})"
        self.line(f"w.saw({at.label(node)}, str({call}))")

    def dawdle_(self, node, at):
        if self.plain:
            self.line("w.dawdle_plain()")
        else:
            self.line("await w.dawdle_in_thread()" if node["thread"] else "await w.dawdle()")

    def hang_call(self, node, at):
        call = 'job.wait_for(w.signal("never")' if node["signal"] else f"job.sleep({self.name(node)}, LONG"
        return f"{call}{self.item(at)})"

    def hang_(self, node, at):
        if not node.blocks[0]:
            self.line(self.await_ + self.hang_call(node, at))
            return
        with self.suite("try:"):
            self.line(self.await_ + self.hang_call(node, at))
        with self.suite("finally:"):
            self.block(node.blocks[0], at._replace(undo=True))

    # ---- in one branch

    def loop_(self, node, at):
        with self.suite(f"for i{node.number} in range({1 + (node['more'] or 0)}):"):
            self.block(node.blocks[0], at.counting(f"i{node.number}"))

    def if_(self, node, at):
        with self.suite(f"if {at.x} % 2:"):
            self.block(node.blocks[0], at)
        if node.blocks[1]:
            with self.suite("else:"):
                self.block(node.blocks[1], at)

    def try_(self, node, at):
        """How far a cancelled body came is open, so what follows an error depends on `x` from before the body."""
        body, undo, cleanup = node.blocks
        before = f"x{node.number}"
        self.line(f"{before} = {at.x}")
        with self.suite("try:"):
            self.block(body, at)
        if node["catches"]:
            one_error = not any(one.kind in _CONCURRENT for one in walk(body))
            with self.suite("except ERRORS as error:"):
                told = "told(error)" if one_error else '"failed"'
                seen = told if node["raises_again"] else f"w.saw({at.label(node)}, {told})"
                self.line(f"{at.x} = mix({before}, {seen})")
                self.block(undo, at._replace(undo=True))
                if node["raises_again"]:
                    self.line("raise")
            with self.suite("else:"):
                self.line(f'w.saw({at.label(node)}, "no error")')
        if cleanup or not node["catches"]:
            with self.suite("finally:"):
                self.block(cleanup, at._replace(undo=True, x=before))

    def timeout_(self, node, at):
        before, after = f"x{node.number}", _LIMITS[node["passed"]].format(node["after"] or "LONG")
        self.line(f"{before} = {at.x}")
        self.line(f"w.race({at.label(node)})")
        with self.suite("try:"):
            with self.suite(f"{self.async_}with job.timeout(max(0, {after}){self.item(at)}):"):
                self.block(node.blocks[0], at)
            self.line(f'w.saw({at.label(node)}, "in time")')
        with self.suite("except TimeoutError:"):
            self.line(f'{at.x} = mix({before}, w.saw({at.label(node)}, "timeout"))')

    # ---- in several branches

    def branch(self, node, index, at, *, counter=None):
        """Define a function for a block of *node*, and return what spawns it. With *counter*, that needs a `k`."""
        name, own = f"branch{node.number}{'abcd'[index]}", (counter,) if counter else ()
        inner = at._replace(branch=name + _counted(at.counters + own), counters=at.counters + own, x="x")
        with self.suite(f"{self.async_}def {name}({', '.join(['x', *inner.counters])}):"):
            self.block(node.blocks[index], inner)
            self.line("return x")
        limit = 2 if node.kind == "pool" else node["limit"]
        item = f", item={'k' if counter else index}" * ("items" in self.ways)
        given = ", ".join([at.x, *at.counters, *["k"] * len(own)])
        return f'job.spawn("{node.kind} {node.number}", {name}, {given}{item}{f", limit={limit}" * bool(limit)})'

    def branches(self, node, at, first=0):
        """A list of spawned branches."""
        if node["more"] and len(node.blocks) == first + 1:
            call = self.branch(node, first, at, counter=f"k{node.number}")
            return f"[{call} for k in range({1 + node['more']})]"
        return f"[{', '.join(self.branch(node, index, at) for index in range(first, len(node.blocks)))}]"

    def together_(self, node, at):
        errors = ", return_exceptions=True" * (node["how"] == "return_exceptions")
        self.line(f"ends = {self.await_}job.wait_all({self.branches(node, at)}{errors})")
        self.line(f"{at.x} = mix({at.x}, [ended(end) for end in ends])")

    def pool_(self, node, at):
        items = f"{'shuffled' if 'items' in self.ways else 'range'}({2 + (node['more'] or 0)})"
        spawn = self.branch(node, 0, at, counter=f"k{node.number}")
        self.line(f"pool = {{k: {spawn} for k in {items}}}")
        self.line(f"{at.x} = mix({at.x}, {self.await_}job.wait_all(pool[k] for k in sorted(pool)))")

    def task_(self, node, at):
        task = f"task{node.number}"
        self.line(f"{task} = {self.branch(node, 0, at)}")
        with self.suite("try:"):
            self.block(node.blocks[1], at)
        with self.suite("except ERRORS:"):
            self.line(f"{task}.cancel()")
            self.line("raise")
        self.line(f"{at.x} = mix({at.x}, {self.await_}{task}.result())")

    def background_(self, node, at):
        self.line(self.branch(node, 0, at))

    def race_(self, node, at):
        self.line(f"tasks = {self.branches(node, at)}")
        self.line(f"w.race({at.label(node)})")
        self.line(f"first = {self.await_}job.wait_first(tasks)")
        with self.suite("for task in tasks:"):
            self.line("task.cancel()")
        self.line(f"{at.x} = mix({at.x}, w.saw({at.label(node)}, tasks.index(first)), {self.await_}first.result())")
        if node["awaits_losers"]:
            self.line(f"{self.await_}job.wait_all(tasks, return_exceptions=True)")

    def as_completed_(self, node, at):
        """The first block runs after each branch that ends. The others are the branches."""
        left, inner = f"left{node.number}", at.counting(f"i{node.number}")
        self.line(f"{left} = {self.branches(node, at, 1)}")
        with self.suite(f"for i{node.number} in range(len({left})):"):
            self.line(f"w.race({inner.label(node)})")
            self.line(f"which = w.saw({inner.label(node)}, {left}.index({self.await_}job.wait_first({left})))")
            self.line(f"{at.x} = mix({at.x}, which, {self.await_}{left}.pop(which).result())")
            self.block(node.blocks[0], inner)
