"""Read a backup with an independent implementation of docs/formats/backup.md.

    backup.py DIR KEK-FILE    print {key: newest value} of the newest backup in DIR as JSON, both in hex
"""

import hashlib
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


def rows(content):
    at = 0

    def number():
        nonlocal at
        value = shift = 0
        while True:
            byte, at = content[at], at + 1
            value, shift = value | (byte & 0x7F) << shift, shift + 7
            if byte < 0x80:
                return value

    def string():
        nonlocal at
        length = number()
        at += length
        return content[at - length : at]

    for _ in range(number()):
        key, _commit_ts, _expire_at = string(), number(), number()
        yield key, string() if number() else None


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
