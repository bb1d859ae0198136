"""The forms. Each line is Python source that can use the names of kit.py, and `function` for the user's function."""

from dataclasses import dataclass
from typing import Final, Literal

Subject = Literal["function", "argument", "result", "passing"]


@dataclass(frozen=True)
class Form:
    """What a cell writes differently than `def function(value: int) -> int: return 1`, which is called with 7.

    `{value}` in *parameters* stands for the parameters that the place fills. *declared* has the options of the job that
    calls the function, and *headers* its headers.
    """

    subject: Subject
    name: str
    wrapper: str = "function"
    parameters: str = "{value}"
    annotation: str | None = "int"
    argument: str = "7"
    returns: str | None = "int"
    result: str = "1"
    declared: str = ""
    headers: str = "None"


def function(wrapper="function", parameters="{value}"):
    return Form("function", f"{wrapper} with ({parameters})", wrapper=wrapper, parameters=parameters)


def default(expression, annotation="Any"):
    return function(parameters=f"{{value}}, extra: {annotation} = {expression}")


def argument(annotation, expression):
    return Form("argument", f"argument {annotation} = {expression}", annotation=annotation, argument=expression)


def result(annotation, expression):
    return Form("result", f"result {annotation} = {expression}", returns=annotation, result=expression)


def passing(expression, declared="", headers="{'tenant': 'acme'}"):
    """The function evaluates *expression*, in which `job()` is its job. cells.py declares the receivers."""
    name = f"passing {expression} from ({declared}) with {headers}"
    return Form("passing", name, returns="None", result=f"ignore({expression})", declared=declared, headers=headers)


_VALUES: Final = (  # each is tried as an argument and as a result
    (None, "{'a': [1, 2]}"),
    (None, "Flight(seat='1A')"),
    (None, "iter([1, 2])"),
    ("Any", "(1, 'a')"),
    ("Any", "{'rows': iter([1, 2])}"),
    ("'Flight'", "Flight(seat='1A')"),
    ("Json", "{'a': [1, {'b': None}]}"),
    ("Patch", "Patch(name='a')"),
    ("list[Patch]", "(Patch(name='a'), Patch())"),
    ("LiteralString", "'a'"),
    ("int | None", "None"),
    ("int | str", "'7'"),
    ("float | int", "7"),
    ("Optional[Flight]", "Flight(seat='1A')"),
    ("Flight | Hotel", "Hotel(room=7)"),
    ("Flight | Hotel | None", "Flight(seat='1A')"),
    ("Flight | dict[str, str]", "{'seat': '1A'}"),
    ("Annotated[int, Field(gt=0)]", "7"),
    ("Literal['a', 'b']", "'a'"),
    ("list[int]", "[1, 2]"),
    ("list[int]", "(1, 2)"),
    ("list[int]", "(n for n in (1, 2))"),
    ("list[int]", "map(int, '12')"),
    ("list[int]", "range(2)"),
    ("list[str]", "{'a': 1}.keys()"),
    ("list[Flight]", "[{'seat': '1A'}]"),
    ("list[Flight]", "(Flight(seat=seat) for seat in 'AB')"),
    ("tuple[int, ...]", "(1, 2)"),
    ("tuple[int, str]", "[1, 'a']"),
    ("set[int]", "{1}"),
    ("frozenset[int]", "frozenset([1])"),
    ("deque[int]", "deque([1, 2])"),
    ("Sequence[int]", "(1, 2)"),
    ("Sequence[Flight]", "[Flight(seat='1A')]"),
    ("Iterable[int]", "[1, 2]"),
    ("Iterable[int]", "(n for n in (1, 2))"),
    ("Iterable[Flight]", "(Flight(seat=seat) for seat in 'AB')"),
    ("Iterator[int]", "iter([1, 2])"),
    ("Generator[int, None, None]", "(n for n in (1, 2))"),
    ("Collection[int]", "[1, 2]"),
    ("Mapping[str, int]", "MappingProxyType({'a': 1})"),
    ("Mapping[str, Iterable[int]]", "{'rows': iter([1, 2])}"),
    ("dict[str, Any]", "{'b': 1, 'a': date(2030, 1, 2)}"),
    ("dict[str, list[int]]", "{'rows': (n for n in (1, 2))}"),
    ("dict[int, str]", "{1: 'a'}"),
    ("dict[str, int]", "Counter('aab')"),
    ("Flight", "Flight(seat='1A')"),
    ("Flight", "{'seat': '1A'}"),
    ("Flight", "Upgraded(seat='1A', lounge=True)"),
    ("Aliased", "Aliased(userId=7)"),
    ("Page", "Page(rows=(n for n in (1, 2)))"),
    ("Address", "Address('Paris')"),
    ("Point", "Point(1, 2)"),
    ("Totals", "{'count': 2}"),
    ("Colour", "Colour.RED"),
    ("datetime", "datetime(2030, 1, 2, 3, 4, tzinfo=UTC)"),
    ("timedelta", "timedelta(hours=1)"),
    ("Decimal", "Decimal('1.10')"),
    ("UUID", "UUID(int=7)"),
    ("bytes", "b'abc'"),
    ("float", "7"),
    ("str", "'é\"\\n'"),
    ("str", "lazy(str, str)('text')"),
    ("int", "SimpleLazyObject(lambda: 7)"),
    ("list[int]", "SimpleLazyObject(lambda: [1, 2])"),
    # Django's ORM
    ("list[int]", "books().values_list('id', flat=True)"),
    ("Iterable[int]", "books().values_list('id', flat=True)"),
    ("Sequence[int]", "books().values_list('id', flat=True)"),
    ("list[int]", "books().values_list('id', flat=True).iterator()"),
    ("list[dict[str, Any]]", "books().values()"),
    ("Iterable[dict[str, Any]]", "books().values()"),
    ("list[tuple[int, str]]", "list(books().values_list())"),
    ("dict[str, list[int]]", "{'ids': books().values_list('id', flat=True)}"),
    (None, "books().values_list('id', flat=True)"),
    ("Any", "books().first()"),
    # SQLAlchemy
    ("list[int]", "rows().scalars()"),
    ("Iterable[int]", "rows().scalars()"),
    ("Sequence[int]", "rows().scalars().all()"),
    ("list[tuple[int, str]]", "rows().all()"),
    ("list[tuple[int, str]]", "rows()"),
    ("list[dict[str, Any]]", "rows().mappings().all()"),
    ("Iterable[Mapping[str, Any]]", "rows().mappings()"),
    ("dict[str, Any]", "rows().mappings().first()"),
    (None, "rows().scalars()"),
)

FORMS: Final = (
    function(),
    function("wrapped(function)"),
    function("wrapped(wrapped(function))"),
    function("wrapped_synchronously(function)"),
    function("wrapped_without_wraps(function)"),
    function("wrapped_in_object(function)"),
    function("reading_first_argument(function)"),
    function("injecting(function)", "{value}, extra: str"),
    function("injecting(function)", "{value}, extra: str = 'default'"),
    function("injecting_and_hiding(function)", "{value}, extra: str"),
    function("yielding(function)"),
    function("measured()(function)"),
    function("cache(function)"),
    function("singledispatch(function)"),
    function("validate_call(function, config={'arbitrary_types_allowed': True})"),
    function("sync_to_async(function)"),
    function("partial(function)"),
    function("partial(function, 'first')", "extra: str, {value}"),
    function("partial(function, extra='last')", "{value}, extra: str"),
    function("update_wrapper(partial(function, extra='last'), function)", "{value}, extra: str"),
    function("MethodType(function, Service())", "self, {value}"),
    function("MethodType(function, Service)", "cls, {value}"),
    function("MethodType(wrapped(function), Service())", "self, {value}"),
    function("staticmethod(function)"),
    function("type('Callable', (), {'__call__': function})()", "self, {value}"),
    function(parameters="{value}, /"),
    function(parameters="*, {value}"),
    function(parameters="{value}, *rest"),
    function(parameters="{value}, **rest"),
    function(parameters="{value}, extra=None"),
    function(parameters="job: Job, {value}"),
    function(parameters="{value}, job: Job"),
    function("wrapped(function)", "job: Job, {value}"),
    function("wrapped(function)", "{value}, extra: int = 2, *, last: int = 3"),
    default("None", "int | None"),
    default("[1]", "list[int]"),
    default("Field(default=2)", "int"),
    default("Flight(seat='1A')", "Flight"),
    default("Colour.RED", "Colour"),
    default("float('inf')", "float"),
    default("b'\\xff'", "bytes"),
    default("object()"),
    default("print"),
    default("Lock()"),
    default("current_app"),
    default("LocalProxy(lambda: evaluated(__name__))"),
    default("SimpleLazyObject(lambda: evaluated(__name__))"),
    default("lazy(lambda: evaluated(__name__), str)()", "str"),
    default("iter([1, 2])"),
    default("(n for n in (1, 2))", "Iterable[int]"),
    default("{'rows': iter([1, 2])}"),
    default("books()"),
    *(argument(*value) for value in _VALUES),
    *(result(*value) for value in _VALUES),
    # A decorator sees whether a value comes by position or by keyword, and that may depend on its annotation.
    *(
        Form("argument", f"argument {annotation} to {wrapper}", wrapper, annotation=annotation, argument=value)
        for annotation, value in (("Flight | Hotel", "Hotel(room=7)"), ("Flight | None", "Flight(seat='1A')"))
        for wrapper in ("wrapped(function)", "singledispatch(function)", "reading_first_argument(function)")
    ),
    passing("note(__name__, 'headers', job().headers)"),
    passing("note(__name__, 'headers', job().headers)", "timeout=600, progress_timeout=600"),
    passing("to_handler(headers=job().headers)"),
    passing("to_handler(headers=job().headers)", "timeout=600"),
    passing("to_handler(headers=job().headers, timeout=60)", "timeout=600"),
    passing("to_handler(headers={**job().headers, 'hop': 2}, timeout=60)", "timeout=600"),
    passing("to_handler(headers=json.loads(json.dumps(dict(job().headers))), timeout=60)", "timeout=600"),
    passing("to_handler(headers=job().headers, progress_timeout=60)", "progress_timeout=600"),
    passing("to_handler(max_attempts=job().max_attempts, queue=job().queue, priority=3)"),
    passing("to_name(headers=job().headers, timeout=60)", "timeout=600"),
    passing("to_sql(headers=job().headers, timeout=60)", "timeout=600"),
    passing("to_task(headers=job().headers)", "timeout=600"),
    passing("to_task(headers=job().headers, timeout=60)", "timeout=600"),
    passing("to_task(headers=job().headers, timeout=60)"),
    passing("to_task(timeout=60)", "timeout=600"),
    passing("to_handler()", headers="{'tenant': 'acme', 'supervisor-inherited': 'tenant'}"),
    passing("to_handler(headers=job().headers)", headers="{'tenant': 'acme', 'supervisor-inherited': 'tenant'}"),
    passing("to_task(timeout=60)", "timeout=600", "{'tenant': 'acme', 'supervisor-inherited': 'tenant'}"),
)
