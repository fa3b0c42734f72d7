"""Checks that the package keeps the public names and signatures of each release.

Run as a program, it prints those of the installed package, for `interfaces/python.txt`.
"""

import dataclasses
import importlib
import inspect
import typing
from pathlib import Path

RELEASES = Path(__file__).parents[3] / "tests/data/compat"
MODULES = ["ringlane", "ringlane.errors", "ringlane.django"]
PROTOCOL_METHODS = {"__init__", "__enter__", "__exit__", "__aenter__", "__aexit__"}


def is_ours(value):
    return (getattr(value, "__module__", None) or "").startswith("ringlane")


def options(path, annotation):
    """The keys of the dictionaries in a type, and the values of its literals."""
    if typing.get_origin(annotation) is typing.Literal:
        yield from (f"{path} = {value!r}" for value in typing.get_args(annotation))
    elif typing.is_typeddict(annotation):
        for key, value in annotation.__annotations__.items():
            yield f"{path} {key}"
            yield from options(f"{path} {key}", value)
    else:
        for argument in typing.get_args(annotation):
            yield from options(path, argument)


def signature(path, function):
    """The ways to call a function. A new optional parameter only adds facts."""
    yield f"{path} is {'async' if inspect.iscoroutinefunction(function) else 'not async'}"
    parameters = inspect.signature(function).parameters.values()
    positional = [it for it in parameters if it.kind <= it.POSITIONAL_OR_KEYWORD]
    for at, parameter in enumerate(positional):
        yield f"{path} argument {at}" + f" {parameter.name}" * (parameter.kind != parameter.POSITIONAL_ONLY)
    for parameter in parameters:
        if parameter.kind == parameter.KEYWORD_ONLY:
            yield f"{path} keyword {parameter.name}"
        elif parameter.kind == parameter.VAR_KEYWORD:
            yield from options(f"{path} keyword", parameter.annotation)
        if isinstance(parameter.default, bool | int | float | str | None):
            yield f"{path} default {parameter.name} = {parameter.default!r}"
    required = [it for it in parameters if it.default is it.empty and it.kind not in (it.VAR_POSITIONAL, it.VAR_KEYWORD)]
    yield from (f"{path} needs at most {count}" for count in range(len(required), max(len(required), len(positional)) + 1))


def members(path, cls):
    if issubclass(cls, BaseException):
        yield from (f"{path} is caught as {it.__module__}.{it.__name__}" for it in cls.__mro__[1:-1])
    if dataclasses.is_dataclass(cls):
        yield from (f"{path}.{field.name}" for field in dataclasses.fields(cls))
    for name, function in inspect.getmembers(cls, inspect.isfunction):
        if is_ours(function) and (name in PROTOCOL_METHODS or not name.startswith("_")):
            yield from signature(f"{path}.{name}", function)


def current_facts():
    facts = set()
    for module in map(importlib.import_module, MODULES):
        defined = [name for name, it in vars(module).items() if getattr(it, "__module__", None) == module.__name__]
        for name in getattr(module, "__all__", [name for name in defined if not name.startswith("_")]):
            path, value = f"{module.__name__}.{name}", getattr(module, name)
            facts.add(path)
            if inspect.isclass(value):
                facts.update(members(path, value))
    return facts


def test_the_names_and_signatures_of_each_release_remain():
    records, current = sorted(RELEASES.glob("*/interfaces/python.txt")), current_facts()
    for release in ("28ad6141", "b0aa4f13"):
        assert RELEASES / release / "interfaces/python.txt" in records
    for record in records:
        assert sorted(set(record.read_text().splitlines()) - current) == [], record


if __name__ == "__main__":
    print(*sorted(current_facts()), sep="\n")
