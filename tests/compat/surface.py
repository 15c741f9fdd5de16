"""Print the public surface of the importable meshnode as JSON: for each public item, the facts callers rely on."""

import contextlib
import enum
import importlib
import importlib.resources
import inspect
import io
import json
import logging
import pkgutil
import re
import tempfile
from collections import defaultdict
from pathlib import Path

import meshnode
from meshnode import errors
from meshnode.cli.main import main

PROTOCOLS = {"__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__next__", "__aiter__", "__anext__"}
SUBPACKAGES = ("memory", "testing")


def signature(value):
    try:
        parameters = inspect.signature(value).parameters.values()
    except TypeError, ValueError:
        return
    if inspect.iscoroutinefunction(value):
        yield "async"
    for position, each in enumerate(parameters):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield each.kind.description
        elif each.name != "self":
            if each.kind is not each.POSITIONAL_ONLY:
                yield each.name
            if each.kind is not each.KEYWORD_ONLY:
                yield f"{each.name} at {position}"
            if each.default is each.empty:
                yield f"requires {each.name}"
            elif type(each.default) in (bool, int, float, str, type(None)):
                yield f"{each.name}={each.default!r}"


def python_api():
    public = {name: getattr(meshnode, name) for name in meshnode.__all__}
    for package in SUBPACKAGES:
        module = importlib.import_module(f"meshnode.{package}")
        public |= {f"{package}.{name}": getattr(module, name) for name in module.__all__}
    for name, value in vars(errors).items():
        if inspect.isclass(value) and value.__module__.startswith("meshnode."):
            public[f"errors.{name}"] = value
    for name, value in public.items():
        if isinstance(value, enum.EnumType):
            yield f"python {name}", [f"{member.name}={member.value!r}" for member in value]
            continue
        yield f"python {name}", signature(value)
        if inspect.isclass(value):
            yield from class_api(name, value)


def class_api(name, cls):
    if issubclass(cls, Exception):
        yield f"python {name}", [f"is {base.__name__}" for base in cls.__mro__[1:-2]]
    # Members inherited from the standard library differ between Python versions.
    own = {member for base in cls.__mro__ if base.__module__.startswith("meshnode.") for member in vars(base)}
    for member in own:
        if member in PROTOCOLS or not member.startswith("_"):
            yield f"python {name}", [f".{member}"]
            if member not in PROTOCOLS and inspect.isroutine(method := getattr(cls, member, None)):
                yield f"python {name}.{member}", signature(method)


def commands():
    """Read commands, subcommands, flags, choices, exit codes and environment variables from the manual pages."""
    with tempfile.TemporaryDirectory() as folder:
        with contextlib.redirect_stdout(io.StringIO()):
            assert main(["help", "--man", folder]) == 0
        pages = {page.stem.replace("-", " ", 1): page.read_text() for page in Path(folder).iterdir()}
    for command, page in pages.items():
        for section in re.split(r"(?m)^\.SH ", re.sub(r"\\f[BIR]|\\(?=-)|\"", "", page)):
            subcommand = re.match(rf"(?!EXAMPLES).*\n({command}( [a-z][a-z-]*)+)(?= |\n)", section)
            terms = " ".join(re.findall(r"(?m)^\.TP\n(.*)", section))
            choices = [choice for group in re.findall(r"[a-z-]+(?:\|[a-z-]+)+", terms) for choice in group.split("|")]
            yield f"command {subcommand[1] if subcommand else command}", re.findall(r"(?<!\S)-[\w-]+", terms) + choices
            if section.startswith("EXIT STATUS"):
                yield f"exit codes {command}", terms.split()
            elif section.startswith("ENVIRONMENT"):
                yield f"environment {command}", terms.split()


def json_types(schema):
    """Yield each type or literal value that a JSON schema allows."""
    for option in schema.get("anyOf", ()):
        yield from json_types(option)
    yield from map(repr, schema.get("enum", ()))
    if "$ref" in schema:
        yield schema["$ref"].rpartition("/")[2]
    elif isinstance(items := schema.get("items"), dict):
        yield from (f"[{each}]" for each in json_types(items))
    elif "type" in schema:
        yield str(schema["type"])


def control_api():
    document = json.loads(importlib.resources.files("meshnode").joinpath("control/openapi.json").read_bytes())
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"route {method.upper()} {path}"
            yield route, [parameter["name"] for parameter in operation.get("parameters", ())]
            for role, body in (("takes", operation.get("requestBody", {})), ("returns", operation["responses"]["200"])):
                for content in body.get("content", {}).values():
                    yield route, [f"{role} {each}" for each in json_types(content.get("schema", {}))]
    for name, schema in document["components"]["schemas"].items():
        yield f"json {name}", [f"requires {field}" for field in schema.get("required", ())]
        for field, value in schema.get("properties", {}).items():
            yield f"json {name}", [f"{field}: {each}" for each in json_types(value)] or [field]


def log_and_notice_names():
    """Search every module, because the names are public but the modules that list them are not."""
    for found in pkgutil.walk_packages(meshnode.__path__, "meshnode."):
        if "._" not in found.name and not found.name.startswith("meshnode.qt"):  # that one needs an extra
            module = importlib.import_module(found.name)
            yield "log events", map(str, getattr(module, "LogEvent", ()))
            yield "notice kinds", getattr(module, "NOTICE_KINDS", ())
    yield "loggers", [name for name in logging.root.manager.loggerDict if name.startswith("meshnode")]


if __name__ == "__main__":
    surface = defaultdict(set)
    for source in (python_api, commands, control_api, log_and_notice_names):
        for item, facts in source():
            surface[item].update(facts)
    lines = (f"{json.dumps(item)}: {json.dumps(sorted(surface[item]))}" for item in sorted(surface))
    print("{", ",\n".join(lines), "}", sep="\n")
