"""Usage: protobuf_oracle.py FIRST_SEED SCHEMAS

Compares Countersign's Protobuf codec with protoc and Google's runtime in both directions. The test `tests::differential` of
`outbound-schema-registry` starts this program, and answers its requests.
"""

import json
import math
import re
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from google.protobuf import (
    descriptor_pb2,
    descriptor_pool,
    json_format,
    message_factory,
)
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import DecodeError, Message
from grpc_tools import protoc

KEYS = ["int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64", "sfixed32", "sfixed64", "bool", "string"]
SCALARS = [*KEYS, "float", "double", "bytes"]
WELL_KNOWN = ["Timestamp", "Duration", "FieldMask", "Struct", "Value", "ListValue", "Empty", "Int64Value", "FloatValue", "BytesValue"]
WELL_KNOWN_FILES = ["timestamp", "duration", "field_mask", "struct", "empty", "wrappers"]
NAMES = ["Order", "Entry", "Value", "Timestamp", "message_", "lower", "A1"]
FIELDS = ["id", "item_count", "type", "message", "map", "line2_no", "camelCase", "UPPER", "x_1", "_lead", "trail_", "properties"]
DEFAULTS = {"string": '"a\\001"', "bytes": '"\\377"', "bool": "true", "double": "1.5", "sint64": "-7"}
TEXTS = ["", "a", "null", '"\\/', "\n\x7f", "é", "\uffff", "😀", "1"]
# The largest float is left out, because Google's runtime cannot parse the JSON that it writes for it.
NUMBERS = [0.0, 0.1, -1.0, 1e21, 3.4028232635611926e38, 1.401298464324817e-45, 16777217.0]
RANGES = {
    Field.CPPTYPE_INT32: (-(2**31), 2**31 - 1),
    Field.CPPTYPE_INT64: (-(2**63), 2**63 - 1),
    Field.CPPTYPE_UINT32: (0, 2**32 - 1),
    Field.CPPTYPE_UINT64: (0, 2**64 - 1),
}


class Disagreement(Exception):
    """Countersign's answer differs from Google's."""


class File:
    """The text of a generated `.proto` file."""

    def __init__(self, random: Random, package: str, imported: File | None) -> None:
        self.random = random
        self.is_proto2 = random.random() < 0.3
        self.messages: list[str] = list(imported.messages) if imported else []
        self.enums: list[str] = []
        imports = [f"google/protobuf/{name}.proto" for name in WELL_KNOWN_FILES] + (["shared/types.proto"] if imported else [])
        lines = [f'syntax = "proto{2 if self.is_proto2 else 3}";', f"package {package};" if package else ""]
        lines += [f'import "{name}";' for name in imports]
        lines += [self.message(f".{package}" if package else "", name, 0) for name in random.sample(NAMES, random.randint(1, 3))]
        self.text = "\n".join(lines)

    def message(self, scope: str, name: str, depth: int) -> str:
        """Nested types and fields are mixed, because a map field adds a nested type."""
        random, full_name = self.random, f"{scope}.{name}"
        self.messages.append(full_name)
        nested = random.sample(NAMES, random.randint(0, 2) if depth < 2 else 0)
        numbers = iter(random.sample([*range(1, 30), 2047, 2048, 2**29 - 1], 16))
        parts = []
        if random.random() < 0.4:
            self.enums.append(f"{full_name}.State")
            parts.append("enum State { option allow_alias = true; NONE = 0; PAID = 1; SETTLED = 1; LOST = -1; }")
        for field in random.sample(FIELDS, random.randint(0, 6)):
            parts.append(self.field(field, numbers))
            if nested and random.random() < 0.5:
                parts.append(self.message(full_name, nested.pop(), depth + 1))
        return f"message {name} {{ {' '.join(parts)} }}"

    def field(self, name: str, numbers: Iterator[int]) -> str:
        random = self.random
        well_known = [f".google.protobuf.{one}" for one in WELL_KNOWN]
        kind = random.choice(random.choice([SCALARS, SCALARS, well_known, self.messages, self.enums or SCALARS]))
        form = random.choice(["plain", "plain", "optional", "repeated", "map", "oneof"])
        options = [f'json_name = "@{name} é"'] if random.random() < 0.1 else []
        if form == "repeated" and kind in SCALARS and kind not in ("string", "bytes") and random.random() < 0.5:
            options.append(f"packed = {'true' if self.is_proto2 else 'false'}")
        if form == "optional" and self.is_proto2 and kind in DEFAULTS:
            options.append(f"default = {DEFAULTS[kind]}")
        rest = f"{name} = {next(numbers)}{' [' + ', '.join(options) + ']' if options else ''};"
        if form == "oneof":
            number = next(numbers)
            return f"oneof choice{number} {{ {kind} {rest} bool other{number} = {number}; }}"
        if form == "map":
            return f"map<{random.choice(KEYS)}, {kind}> {rest}"
        if form == "plain":
            form = "" if not self.is_proto2 else "required" if kind in SCALARS else "optional"
        return f"{form} {kind} {rest}"


def compile_files(main: str, imported: File) -> Any:
    with TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "shared").mkdir()
        (folder / "shared/types.proto").write_text(imported.text, encoding="utf-8")
        (folder / "main.proto").write_text(main, encoding="utf-8")
        # protoc warns of unused imports only in the file that it is given.
        (folder / "entry.proto").write_text('syntax = "proto3"; import public "main.proto";')
        includes = [f"-I{folder}", f"-I{Path(protoc.__file__).parent / '_proto'}"]
        if protoc.main(["protoc", *includes, "--include_imports", f"-o{folder / 'out'}", "entry.proto"]):
            raise ValueError(f"protoc rejects the generated file:\n{main}")
        pool = descriptor_pool.DescriptorPool()
        for file in descriptor_pb2.FileDescriptorSet.FromString((folder / "out").read_bytes()).file:
            pool.Add(file)
        return pool.FindFileByName("main.proto")


def scalar(random: Random, field: Any) -> Any:
    if field.cpp_type in RANGES:
        low, high = RANGES[field.cpp_type]
        return random.choice([low, high, 0, 1, 128, random.randint(low, high)])
    if field.cpp_type == Field.CPPTYPE_FLOAT:
        return struct.unpack("f", struct.pack("f", random.choice([*NUMBERS, math.ldexp(random.random(), random.randint(-120, 120))])))[0]
    if field.cpp_type == Field.CPPTYPE_DOUBLE:
        return random.choice([*NUMBERS, math.ldexp(random.random(), random.randint(-1020, 1020))])
    if field.cpp_type == Field.CPPTYPE_ENUM:
        return random.choice(field.enum_type.values).number
    if field.cpp_type == Field.CPPTYPE_BOOL:
        return random.random() < 0.5
    return random.randbytes(random.randint(0, 4)) if field.type == Field.TYPE_BYTES else random.choice(TEXTS)


def fill_well_known(random: Random, message: Any) -> bool:
    """Fills a message whose JSON form allows only some values of its fields."""
    name = message.DESCRIPTOR.full_name.removeprefix("google.protobuf")
    nanos = random.choice([0, 1, 999_999_999, 5_000_000, 120_000])
    if name == ".Timestamp":
        message.seconds, message.nanos = random.choice([-62135596800, 253402300799, -1, 0, random.randint(0, 2**32)]), nanos
    elif name == ".Duration":
        sign = random.choice([-1, 1])
        message.seconds, message.nanos = sign * random.choice([0, 90, 315576000000]), sign * nanos
    elif name == ".FieldMask":
        message.paths.extend(random.sample(["a", "item_count", "a.b_c", "line2"], random.randint(0, 2)))
    elif name in (".Struct", ".ListValue", ".Value"):
        values: list[Any] = [None, 1.5, "é", True, [], {"a": [None]}]
        value = random.choice(values)
        json_format.ParseDict({".Struct": {random.choice(TEXTS): value}, ".ListValue": [value], ".Value": value}[name], message)
    else:
        return False
    return True


def fill(random: Random, message: Any, depth: int) -> None:
    message.SetInParent()
    if fill_well_known(random, message):
        return
    for field in message.DESCRIPTOR.fields:
        if not field.is_required and (depth > 3 or random.random() < 0.3):
            continue
        current = getattr(message, field.name)
        if field.message_type and field.message_type.GetOptions().map_entry:
            key, value = field.message_type.fields
            for entry in dict.fromkeys(scalar(random, key) for _ in range(random.randint(1, 3))):
                if value.message_type:
                    fill(random, current[entry], depth + 1)
                else:
                    current[entry] = scalar(random, value)
        elif field.is_repeated:
            for _ in range(random.randint(1, 3)):
                if field.message_type:
                    fill(random, current.add(), depth + 1)
                else:
                    current.append(scalar(random, field))
        elif field.message_type:
            fill(random, current, depth + 1)
        else:
            setattr(message, field.name, scalar(random, field))


def indexed(messages: Any, path: list[int]) -> Iterator[tuple[bytes, Any]]:
    """Each message with its indexes, following `toMessageIndexes` in `ProtobufSchema.java`, and `MessageIndexes.java`."""
    for place, message in enumerate(one for one in messages if not one.GetOptions().map_entry):
        own = [*path, place]
        yield b"\0" if own == [0] else bytes(2 * number for number in [len(own), *own]), message
        yield from indexed(message.nested_types, own)


def ask(action: str, text: str) -> str:
    print(json.dumps({action: text}), flush=True)
    answer: dict[str, str] = json.loads(input())
    if "Err" in answer:
        raise Disagreement(f"cannot {action} {text}: {answer['Err']}")
    return answer["Ok"]


def expect(expected: Any, actual: Any, source: str) -> None:
    if actual.SerializePartialToString(deterministic=True) != expected.SerializeToString(deterministic=True):
        raise Disagreement(f"{source} is not {json_format.MessageToJson(expected, indent=None)}")


def registered(main: str, imported: File, event: Any) -> dict[str, Any]:
    reference = {"name": "shared/types.proto", "schema": imported.text, "imports": []}
    return {"schemaType": "PROTOBUF", "schema": main, "message": event.full_name, "references": [reference]}


def compare(random: Random, main: File, imported: File) -> None:
    messages = list(indexed(compile_files(main.text, imported).message_types_by_name.values(), []))
    prefix, event = random.choice([one for one in messages if one[1].containing_type is None])
    ask("compile", json.dumps(registered(main.text, imported, event)))
    for _ in range(6):
        indexes, descriptor = random.choice(messages)
        message = message_factory.GetMessageClass(descriptor)()
        fill(random, message, 0)
        decoded = ask("decode", (indexes + message.SerializeToString()).hex())
        expect(message, json_format.Parse(decoded, type(message)()), f"the decoded {decoded}")

        message = message_factory.GetMessageClass(event)()
        fill(random, message, 0)
        body = bytes.fromhex(ask("encode", json_format.MessageToJson(message, indent=None)))
        if not body.startswith(prefix):
            raise Disagreement(f"{body.hex()} does not start with the indexes {prefix.hex()}")
        expect(message, type(message).FromString(body.removeprefix(prefix)), f"the encoded {body.hex()}")


def change(random: Random, text: str) -> str:
    """Changes one field's number, type, label, default or oneof, or an enum. protoc may reject the result."""
    scalars = "|".join(SCALARS)
    edits = [
        (r"= ([1-9]\d*)(;[^={}]*)= (\d+);", r"= \3\2= \1;"),
        (r"= \d\d;", "= 99;"),
        (rf"\b(?:{scalars})(?=>? \w+ = \d+;)", random.choice(SCALARS)),
        (r"32\b", "64"),
        (r"\b[su]?int(?=\d)", random.choice(["int", "uint", "sint", "fixed"])),
        (r"(?<=\.protobuf\.)\w+", random.choice(WELL_KNOWN)),
        (r"\b(?:optional|repeated|required)(?= \S+ \w+ = \d+;)", random.choice(["optional", "repeated"])),
        (r"(?:optional|repeated|required) \S+ \w+ = \d+;", ""),
        (r"oneof \w+ \{ ([^;]*;) ([^;]*;) \}", r"optional \1 optional \2"),
        (r" \[(?:default|packed) = [^\]]*\]", ""),
        (r"LOST = -1;", random.choice(["LOST = 2;", "LOST = -1; FOUND = 2;"])),
    ]
    applicable = [(matches, replacement) for pattern, replacement in edits if (matches := list(re.finditer(pattern, text)))]
    if not applicable:
        return text
    matches, replacement = random.choice(applicable)
    match = random.choice(matches)
    return text[: match.start()] + match.expand(replacement) + text[match.end() :]


def is_same(written: Any, read: Any) -> bool:
    """Whether each of the reader's fields has the value of the writer's field with its name, or is unset if there is none."""
    present = {field.name for message in (written, read) for field, _ in message.ListFields()}
    for field in read.DESCRIPTOR.fields:
        source = written.DESCRIPTOR.fields_by_name.get(field.name)
        if field.name not in present and (source is None or field.message_type):
            continue
        if source is None or source.is_repeated != field.is_repeated:
            return False
        before, after = entries(written, source), entries(read, field)
        if before.keys() != after.keys():
            return False
        for key, value in before.items():
            is_message = isinstance(value, Message) and isinstance(after[key], Message)
            if not (is_same(value, after[key]) if is_message else value == after[key]):
                return False
    return True


def entries(message: Any, field: Any) -> dict[Any, Any]:
    """A field's values by their keys or positions, with names for enum numbers."""
    value = getattr(message, field.name)
    if field.message_type and field.message_type.GetOptions().map_entry:
        found, field = dict(value), field.message_type.fields[1]
    else:
        found = dict(enumerate(value if field.is_repeated else [value]))
    if field.enum_type:
        return {key: {one.name for one in field.enum_type.values if one.number == number} for key, number in found.items()}
    return found


def compare_changes(random: Random, main: File, imported: File) -> None:
    """If the compatibility check passes a change, Google's runtime must read the values that were written."""
    original = compile_files(main.text, imported).message_types_by_name
    for text in sorted({change(random, main.text) for _ in range(4)} - {main.text}):
        try:
            changed = compile_files(text, imported).message_types_by_name
        except ValueError:
            continue
        line = next(new for old, new in zip(main.text.split("\n"), text.split("\n"), strict=True) if old != new)
        name = line.split()[1]
        versions = [(main.text, original[name]), (text, changed[name])]
        for pair in (versions, versions[::-1]):
            if ask("compare", json.dumps([registered(source, imported, event) for source, event in pair])):
                continue
            writer, reader = (message_factory.GetMessageClass(event) for _, event in pair)
            for _ in range(6):
                written = writer()
                fill(random, written, 0)
                read = reader.FromString(written.SerializeToString())
                if not (read.IsInitialized() and is_same(written, read)):
                    raise Disagreement(f"the check passes the change to or from {line!r}, but {written} is read as {read}")


def run(first_seed: int, schemas: int) -> bool:
    has_passed = True
    for seed in range(first_seed, first_seed + schemas):
        random = Random(seed)
        imported = File(random, "shared.v1", None)
        main = File(random, random.choice(["", "shop", "shop.v1"]), imported)
        try:
            compare(random, main, imported)
            compare_changes(random, main, imported)
        except (Disagreement, DecodeError, json_format.Error) as failure:
            has_passed = False
            print(f"seed {seed}: {failure}\n  {main.text!r}\n  {imported.text!r}", file=sys.stderr)
    return has_passed


sys.exit(not run(int(sys.argv[1]), int(sys.argv[2])))
