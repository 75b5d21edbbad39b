"""Turns a server's response in protobuf into the body of a create, so that the benchmark needs no generated code."""

from collections.abc import Iterator

MAGIC = b"k8s\0"
LENGTH_DELIMITED = 2
# Field numbers of the envelope, of an object, and of ObjectMeta.
TYPE, CONTENT = 1, 2
METADATA, SPEC = 1, 2
NAME, LABELS, ANNOTATIONS = 1, 11, 12


def read_varint(message: bytes, start: int) -> tuple[int, int]:
    """Returns the value and the offset after it."""
    end = start
    while message[end] & 0x80:
        end += 1
    groups = message[start : end + 1]
    return sum((byte & 0x7F) << (7 * idx) for idx, byte in enumerate(groups)), end + 1


def varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def read_fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yields the number and the content of each length-delimited field. Kubernetes' other fields are varints."""
    offset = 0
    while offset < len(message):
        tag, offset = read_varint(message, offset)
        value, offset = read_varint(message, offset)
        if tag & 7 == LENGTH_DELIMITED:
            yield tag >> 3, message[offset : offset + value]
            offset += value


def encode_fields(fields: list[tuple[int, bytes]]) -> bytes:
    return b"".join(varint(number << 3 | LENGTH_DELIMITED) + varint(len(content)) + content for number, content in fields)


def renamed_copy(response: bytes, name: str) -> bytes:
    """An object with the labels, annotations and spec of the one in `response`."""
    envelope = dict(read_fields(response.removeprefix(MAGIC)))
    original = dict(read_fields(envelope[CONTENT]))
    kept = [(number, content) for number, content in read_fields(original[METADATA]) if number in (LABELS, ANNOTATIONS)]
    metadata = encode_fields([(NAME, name.encode()), *kept])
    content = encode_fields([(METADATA, metadata), (SPEC, original[SPEC])])
    return MAGIC + encode_fields([(TYPE, envelope[TYPE]), (CONTENT, content)])
