"""Validate JSON output of elastickv-admin against the schemas that it prints.

usage: contract.py FILE

The file contains {"schemas": {KIND: SCHEMA}, "documents": [{"line", "kind", "document"}]}.
Clients must accept unknown fields, but here they are errors, because every field must be described. To prove that
the schemas are strict enough, each document is also changed in several ways (a missing field, a wrong type, an unknown
field), and must then be rejected.
"""

import copy
import json
import sys
from pathlib import Path

from jsonschema import Draft202012Validator


def strict_schema(schema):
    """Return the schema with unknown fields forbidden."""
    if isinstance(schema, list):
        return [strict_schema(one) for one in schema]
    if not isinstance(schema, dict):
        return schema
    strict = {name: strict_schema(value) for name, value in schema.items()}
    if isinstance(strict.get("properties"), dict) and "additionalProperties" not in strict:
        strict["additionalProperties"] = False
    return strict


def invalid_variants(document):
    """Yield copies of the document with one error each."""
    for field in document:
        incomplete = copy.deepcopy(document)
        del incomplete[field]
        yield f"without {field}", incomplete
    yield "with an unknown kind", {**document, "kind": "Nonsense"}
    yield "with a string as exit code", {**document, "exit_code": "0"}
    yield "with an invalid warning", {**document, "warnings": [{"code": 1}]}
    if isinstance(document["data"], dict) and document["data"]:
        extended = copy.deepcopy(document)
        extended["data"]["something-else"] = 1
        yield "with an unknown field", extended


def validate(path):
    given = json.loads(path.read_text())
    validators = {}
    for kind, schema in given["schemas"].items():
        Draft202012Validator.check_schema(schema)
        validators[kind] = Draft202012Validator(strict_schema(schema))
    failures = []
    for one in given["documents"]:
        validator, document = validators[one["kind"]], one["document"]
        for error in validator.iter_errors(document):
            failures.append(f"{one['line']}: {error.json_path}: {error.message[:300]}")
        for description, bad in invalid_variants(document):
            if validator.is_valid(bad):
                failures.append(f"{one['line']}: accepted {description}")
    return failures


sys.exit("\n".join(validate(Path(sys.argv[1]))[:60]) or 0)
