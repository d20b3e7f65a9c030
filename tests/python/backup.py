"""Read a backup with an independent implementation of docs/formats/backup.md.

    backup.py DIR KEK-FILE    print {key: newest value} of the newest backup in DIR as JSON, both in hex
"""

import hashlib
import io
import json
import sys
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from envelopes import derive, snappy_expand, wrap_aad


def document(path):
    line, checksum = path.read_bytes().splitlines()
    assert hashlib.sha256(line).hexdigest() == checksum.decode(), f"{path} was modified"
    return json.loads(line), bytes.fromhex(checksum.decode())


def unwrap(header, kek):
    wrapped = bytes.fromhex(header["key"]["wrapped"])
    aad = wrap_aad(bytes.fromhex(header["cluster_id"].replace("-", "")), header["key"]["id"], "storage")
    try:
        return AESGCM(kek).decrypt(wrapped[:12], wrapped[12:], aad)
    except InvalidTag:
        raise SystemExit(f"cannot unwrap the key: it was wrapped by another KEK, {header['key']['kek']}")


def unpack(stream):
    """Read one MessagePack value. Rows need only nil, unsigned integers, byte strings and arrays."""

    def number(size):
        return int.from_bytes(stream.read(size), "big")

    marker = number(1)
    if marker < 0x80:
        return marker
    if 0x90 <= marker <= 0x9F:
        return [unpack(stream) for _ in range(marker - 0x90)]
    if 0xC4 <= marker <= 0xC6:
        return stream.read(number(1 << (marker - 0xC4)))
    if 0xCC <= marker <= 0xCF:
        return number(1 << (marker - 0xCC))
    if 0xDC <= marker <= 0xDD:
        return [unpack(stream) for _ in range(number(2 << (marker - 0xDC)))]
    assert marker == 0xC0, f"unexpected marker {marker:#x}"
    return None


def rows(content):
    for key, _commit_ts, _expire_at, value in unpack(io.BytesIO(content)):
        yield key, value


def main(directory, kek_file):
    backup = max(Path(directory).iterdir())
    header, header_checksum = document(backup / "header.json")
    key = unwrap(header, Path(kek_file).read_bytes())

    def read(name):
        stored = (backup / name).read_bytes()
        cipher = AESGCM(derive(key, b"elastickv backup" + stored[1:33]))
        try:
            body = cipher.decrypt(bytes(12), stored[33:], header_checksum + stored[:33] + name.encode())
        except InvalidTag:
            raise SystemExit(f"{name} was modified")
        return snappy_expand(body) if stored[0] == 1 else body

    values = {}
    # The first version of a key in this order is its newest one.
    for number in reversed(range(document(backup / "summary.json")[0]["summary"]["manifests"])):
        for entry in json.loads(read(f"manifests/{number:08}"))["objects"]:
            for row_key, value in rows(read("data/" + entry["name"])) if entry["name"] else ():
                values.setdefault(row_key, value)
    json.dump({key.hex(): value.hex() for key, value in values.items() if value is not None}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
