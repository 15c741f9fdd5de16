"""Support for pydantic models. pydantic is optional, and is imported only once the application has used it."""

import sys
from collections.abc import Callable, Mapping
from copy import deepcopy
from datetime import date, datetime
from functools import lru_cache
from typing import Annotated, Any, Final, cast

_CONSTRAINED: Final[Mapping[str, type]] = {
    "AwareDatetime": datetime,
    "PastDatetime": datetime,
    "FutureDatetime": datetime,
    "PastDate": date,
    "FutureDate": date,
}


def is_model(python: Any) -> bool:
    pydantic = sys.modules.get("pydantic")
    is_subclass = pydantic is not None and isinstance(python, type) and issubclass(python, pydantic.BaseModel)
    # The models of pydantic 1 have no `model_fields`.
    return is_subclass and hasattr(python, "model_fields")


def is_pydantic_type(python: Any) -> bool:
    """Return whether pydantic converts this type itself, as it does for models and URLs."""
    return isinstance(python, type) and hasattr(python, "__get_pydantic_core_schema__")


def standard_type(python: Any) -> Any:
    """Return the standard type that a class such as `AwareDatetime` stands for, or else the argument."""
    is_marker = isinstance(python, type) and python.__module__ == "pydantic.types"
    return _CONSTRAINED.get(python.__name__, python) if is_marker else python


def is_text(python: type) -> bool:
    """Return whether a pydantic type is a string in JSON, and not a secret, which pydantic would mask."""
    try:
        schema = _adapter(python).json_schema()
    except TypeError, RuntimeError:
        return False
    return schema.get("type") == "string" and not schema.get("writeOnly")


def to_json_value(value: Any) -> Any:
    """Convert a value of a pydantic type to JSON's types. Raises ValueError if it would read back differently."""
    python: type = type(value)
    adapter = _adapter(python)
    dumped = adapter.dump_python(value, mode="json", round_trip=True, by_alias=False)
    if adapter.dump_python(from_json_value(python, dumped)) != adapter.dump_python(value):
        raise ValueError(f"this {python.__name__} changes when converted to JSON, as a secret or NaN does")
    return dumped


def from_json_value(python: type, value: Any) -> Any:
    """Build a value of a pydantic type from JSON's types. Raises ValueError if it is invalid."""
    return _validated(lambda: _adapter(python).validate_python(value, strict=False, by_alias=False, by_name=True))


def build(model: Any, values: Mapping[str, Any]) -> Any:
    """Validate field values into a model. Raises pydantic's ValidationError, which is a ValueError."""
    if not _is_sqlmodel(model):
        return model.model_validate(values, by_alias=False, by_name=True)
    # SQLModel's `model_validate` cannot ignore aliases, and the constructor of its table models validates nothing.
    row = model.__new__(model)
    model.__pydantic_validator__.validate_python(values, self_instance=row, by_alias=False, by_name=True)
    return _mapped(row)


def copy_row[T](row: T) -> T:
    """Return a deep copy of a row of any type."""
    return cast(T, _mapped(deepcopy(row))) if _is_sqlmodel(type(row)) else deepcopy(row)


def _is_sqlmodel(python: type) -> bool:
    return hasattr(python, "__sqlmodel_relationships__")


def _mapped(row: Any) -> Any:
    """Rebuild an instance of a table model through its constructor, which lets SQLAlchemy track it."""
    model = type(row)
    return model(**{name: vars(row)[name] for name in model.model_fields}) if model.model_config.get("table") else row


def constraint_check(info: Any) -> Callable[[Any], object] | None:
    """Return a function that raises ValueError if a value breaks a field's constraints, or None if it has none."""
    if not info.metadata:
        return None
    from pydantic import TypeAdapter

    annotated: Any = Annotated
    adapter = TypeAdapter(annotated[(info.annotation, *info.metadata)])
    return lambda value: _validated(lambda: adapter.validate_python(value))


def first_problem(error: Exception) -> tuple[str, str]:
    """Return the field that an error blames, if it comes from pydantic, and a one-line message."""
    if not type(error).__module__.startswith("pydantic") or not hasattr(error, "errors"):
        return "", str(error)
    first = error.errors()[0]
    # `loc` is empty if a validator rejected the whole model, or a bare value.
    return str(first["loc"][0]) if first["loc"] else "", first["msg"]


def _validated(validate: Callable[[], Any]) -> Any:
    try:
        return validate()
    except ValueError as error:
        field, message = first_problem(error)
        raise ValueError(f"{field}: {message}" if field else message) from error


@lru_cache(maxsize=256)
def _adapter(python: type) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(python)
