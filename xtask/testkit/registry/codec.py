"""Usage: codec.py REGISTRY REQUESTS

Converts between payloads and record values with Confluent's serializers, and prints the results as a JSON array.
Each request has a `topic`, a `schema` file, a `message` name for Protobuf, and a `payload` or a `value` (a list of bytes).
"""

import json
import sys
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    avro,
    json_schema,
    protobuf,
)
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, json_format, message_factory
from grpc_tools import protoc

registry = SchemaRegistryClient({"url": sys.argv[1]})


def message_class(file: Path, name: str) -> Any:
    with NamedTemporaryFile() as output:
        includes = [f"-I{file.parent}", f"-I{Path(protoc.__file__).parent / '_proto'}"]
        protoc.main(["protoc", *includes, "--include_imports", f"-o{output.name}", str(file)])
        return message_factory.GetMessages(descriptor_pb2.FileDescriptorSet.FromString(output.read()).file)[name]


def encode(file: Path, name: str, payload: Any, context: Any) -> Any:
    if file.suffix == ".avsc":
        return avro.AvroSerializer(registry, file.read_text())(payload, context)
    if file.suffix == ".json":
        return json_schema.JSONSerializer(file.read_text(), registry)(payload, context)
    message = message_class(file, name)
    return protobuf.ProtobufSerializer(message, registry)(json_format.ParseDict(payload, message()), context)


def decode(file: Path, name: str, value: bytes, context: Any) -> Any:
    if file.suffix == ".avsc":
        return avro.AvroDeserializer(registry, file.read_text())(value, context)
    if file.suffix == ".json":
        return json_schema.JSONDeserializer(None, schema_registry_client=registry)(value, context)
    # With a client, it would ask for a serialized descriptor, which Apicurio does not provide.
    return json_format.MessageToDict(protobuf.ProtobufDeserializer(message_class(file, name))(value, context))


def convert(request: dict[str, Any]) -> Any:
    file, name = Path(request["schema"]).resolve(), request.get("message", "")
    context = SerializationContext(request["topic"], MessageField.VALUE)
    if "payload" in request:
        return list(encode(file, name, request["payload"], context))
    return decode(file, name, bytes(request["value"]), context)


print(json.dumps([convert(request) for request in json.loads(sys.argv[2])], default=str))
