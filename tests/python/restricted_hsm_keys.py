"""Creates the AES keys "forbidden" (no CKA_ENCRYPT) and "encrypt-only" (no CKA_DECRYPT). pkcs11-tool cannot do that.

usage: restricted_hsm_keys.py MODULE PIN
"""

import struct
import sys
from ctypes import CDLL, addressof, byref, c_ulong, create_string_buffer

CKA_TOKEN, CKA_LABEL, CKA_ENCRYPT, CKA_DECRYPT, CKA_VALUE_LEN = 0x1, 0x3, 0x104, 0x105, 0x161
CKM_AES_KEY_GEN, READ_WRITE_SESSION, CKU_USER = 0x1080, 6, 1
module, pin = CDLL(sys.argv[1]), sys.argv[2].encode()


def call(name, *arguments):
    code = getattr(module, name)(*(c_ulong(each) if isinstance(each, int) else each for each in arguments))
    assert code == 0, f"{name} returned {code:#x}"


slots, session = (c_ulong * 8)(), c_ulong()
call("C_Initialize", None)
call("C_GetSlotList", 1, slots, byref(c_ulong(len(slots))))
call("C_OpenSession", slots[0], READ_WRITE_SESSION, None, None, byref(session))
call("C_Login", session, CKU_USER, pin, len(pin))
for label, denied in [(b"forbidden", CKA_ENCRYPT), (b"encrypt-only", CKA_DECRYPT)]:
    values = {CKA_TOKEN: b"\1", CKA_LABEL: label, CKA_VALUE_LEN: struct.pack("L", 32), denied: b"\0"}
    buffers = {kind: create_string_buffer(value, len(value)) for kind, value in values.items()}
    template = b"".join(struct.pack("LPL", kind, addressof(data), len(data)) for kind, data in buffers.items())
    call("C_GenerateKey", session, struct.pack("LPL", CKM_AES_KEY_GEN, 0, 0), template, len(values), byref(c_ulong()))
