"""Read a backup with an independent implementation of docs/internals/formats/backup.md.

    backup.py DIR KEK-FILE         print {key: newest value} of the newest backup in DIR as JSON, both in hex
    backup.py DIR KEK-FILE TEXT    print the ids of the backups in which any version has the text
"""

import contextlib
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


def unwrap(backup, header, kek):
    aad = wrap_aad(bytes.fromhex(header["cluster_id"].replace("-", "")), header["key"]["id"], "storage")
    keys = [document(path)[0] for path in backup.glob("keys/*.json")]
    for key in keys:
        wrapped = bytes.fromhex(key["wrapped"])
        with contextlib.suppress(InvalidTag):
            return AESGCM(kek).decrypt(wrapped[:12], wrapped[12:], aad)
    raise SystemExit(f"cannot unwrap the key: it was wrapped by another KEK, {[key['kek'] for key in keys]}")


def unpack(stream):
    """Read one MessagePack value. Backups need only nil, unsigned integers, byte strings and arrays."""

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


def manifests(backup):
    """The names of the manifests, from the newest to the oldest."""
    summary = document(max(backup.glob("summaries/*.json")))[0]["summary"]
    previous = dict(path.name.rsplit("-", 1) for path in backup.glob("manifests/*-*"))
    token = f"{summary['token']:016x}"
    for number in reversed(range(summary["manifests"])):
        name = f"{number:08}-{token}"
        token = previous[name]
        yield f"manifests/{name}-{token}"


def rows(backup, kek_file):
    """All versions, each as key, commit timestamp, expiry and value."""
    header, header_checksum = document(backup / "header.json")
    key = unwrap(backup, header, Path(kek_file).read_bytes())

    def decrypt(name, stored):
        cipher = AESGCM(derive(key, b"elastickv backup" + stored[1:33]))
        try:
            body = cipher.decrypt(bytes(12), stored[33:], header_checksum + stored[:33] + name.encode())
        except InvalidTag:
            raise SystemExit(f"{name} was modified")
        return unpack(io.BytesIO(snappy_expand(body) if stored[0] == 1 else body))

    for name in manifests(backup):
        _after, _up_to, objects, *_ = decrypt(name, (backup / name).read_bytes())
        for object_name, blocks, *_ in objects:
            path = f"data/{object_name.hex()}"
            stored = io.BytesIO((backup / path).read_bytes())
            for size, *_ in blocks:
                yield from decrypt(f"{path}@{stored.tell()}", stored.read(size))


def search(directory, kek_file, text):
    for backup in sorted(Path(directory).iterdir()):
        if any(text.encode() in key + (value or b"") for key, _, _, value in rows(backup, kek_file)):
            print(backup.name)


def main(directory, kek_file, text=None):
    if text:
        return search(directory, kek_file, text)
    newest = {}
    for row_key, commit_ts, _expire_at, value in rows(max(Path(directory).iterdir()), kek_file):
        if row_key not in newest or newest[row_key][0] < commit_ts:
            newest[row_key] = (commit_ts, value)
    json.dump({key.hex(): value.hex() for key, (_, value) in newest.items() if value is not None}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
