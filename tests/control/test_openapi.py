"""The OpenAPI document is current, valid and complete."""

import json

import generate_openapi as openapi
import pytest
from openapi_spec_validator import OpenAPIV31SpecValidator

from meshnode import errors
from meshnode.api.interface import Operations
from meshnode.control.requests import STATUSES
from meshnode.control.routes import ROUTES
from meshnode.errors import MeshError

COMMITTED = openapi.PLACE.read_text(encoding="utf-8")
DOCUMENT = json.loads(COMMITTED)


def test_committed_document_matches_the_code() -> None:
    assert openapi.text() == COMMITTED, "write it again: python tests/control/generate_openapi.py"


@pytest.mark.slow
def test_document_passes_an_independent_validator() -> None:
    assert [error.message for error in OpenAPIV31SpecValidator(DOCUMENT).iter_errors()] == []


def test_every_operation_is_documented() -> None:
    methods = {f"/v1/{name.replace('_', '-')}" for name in vars(Operations) if not name.startswith("_")}
    assert set(DOCUMENT["paths"]) == {*ROUTES, "/v1/openapi.json"}
    assert methods - set(ROUTES) == set()


def test_every_operation_has_a_summary_and_a_unique_id() -> None:
    asked = [each for path in DOCUMENT["paths"].values() for each in path.values()]
    assert [each["operationId"] for each in asked if not each["summary"].endswith(".")] == []
    ids = [each["operationId"] for each in asked]
    assert sorted(set(ids)) == sorted(ids)


def test_every_error_has_a_description_and_status() -> None:
    told = {each["const"]: each["description"] for each in DOCUMENT["components"]["schemas"]["ErrorName"]["oneOf"]}
    tree = {name for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, MeshError)}
    assert set(told) == tree == {kind.__name__ for kind in openapi.error_kinds()}
    assert told["NotFoundError"].endswith("does not exist. HTTP 404.")
    assert told["RegistrationError"].endswith("HTTP 400.")
    assert {int(text.rpartition(" ")[2].rstrip(".")) for text in told.values()} == set(STATUSES.values())


def test_source_comments_become_field_descriptions() -> None:
    peer = DOCUMENT["components"]["schemas"]["PeerView"]
    assert peer["properties"]["behind"]["description"].startswith("Events that this node holds and the peer")
    assert DOCUMENT["components"]["schemas"]["Put"]["properties"]["columns"]["additionalProperties"] == {
        "$ref": "#/components/schemas/Value"
    }
