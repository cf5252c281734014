"""schemas.py SWAGGER: checks the manifests on standard input with the schemas of Kubernetes. Unknown fields are errors."""

import json
import sys

import jsonschema
import yaml

with open(sys.argv[1]) as file:
    definitions = json.load(file)["definitions"]
kinds = {}
for name, schema in definitions.items():
    if "properties" in schema:
        schema["additionalProperties"] = False
    if name.endswith((".IntOrString", ".Quantity")):
        schema["type"] = ["string", "number"]
    for one in schema.get("x-kubernetes-group-version-kind", []):
        kinds[f"{one['group']}/{one['version']}".lstrip("/"), one["kind"]] = name

# Kubernetes takes null for an absent field.
text = json.dumps([document for document in yaml.safe_load_all(sys.stdin) if document])
documents = json.loads(text, object_hook=lambda fields: {name: value for name, value in fields.items() if value is not None})
assert documents, "there is no manifest"
for document in documents:
    name = kinds[document["apiVersion"], document["kind"]]
    jsonschema.Draft4Validator({"allOf": [{"$ref": f"#/definitions/{name}"}], "definitions": definitions}).validate(document)
