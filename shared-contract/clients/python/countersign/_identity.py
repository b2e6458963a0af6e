"""The identity of a schema, which does not depend on its formatting."""

import struct
from hashlib import sha256


def json_sha256(value: object) -> str:
    """Hashes parsed JSON as shared-contract/golden/README.md specifies."""
    match value:
        case None:
            data = b"n"
        case bool():
            data = b"t" if value else b"f"
        case int() | float():
            data = b"d" + struct.pack(">d", value + 0.0)  # the addition turns -0 into 0
        case str():
            data = b"s" + value.encode()

        case list():
            data = b"a" + "".join(map(json_sha256, value)).encode()
        case dict():
            members = sorted(json_sha256(name) + json_sha256(member) for name, member in value.items())
            data = b"o" + "".join(members).encode()
        case _:
            raise TypeError(f"{type(value).__name__} is not a JSON type")
    return sha256(data).hexdigest()
