"""Key management services for tests, behind a proxy that injects faults.

usage: kms_server.py DIR HOST:PORT VAULT_URL SCHEME...

Each service is served below /SCHEME. AWS KMS is moto. Vault is a real server; DIR has its CA certificate and its
policies. For Google Cloud KMS and Azure Key Vault, the routes and messages are generated from the interface
descriptions in their makers' SDKs, and the operations are implemented here. The HSM is SoftHSM, behind a module that
asks the proxy for its faults.
Each service has the key "kek", and keys that are named after their problem. The test uses these pages:

  /control/environment                       the variables that a client needs
  /control/secrets                           all credentials, tokens and plaintext keys so far
  /control/fault?service=S&fault=F&after=N   pass N calls, then inject F into all calls; resets the counters
  /control/calls?service=S                   the number of all calls, and of the calls with a fault
  /control/listen?address=HOST:PORT          start another proxy, which has its own faults and counters
  /control/vault-token                       a new Vault token that expires
  /control/ACTION-vault-key                  disable, enable or delete the key "kek" in Vault
  /control/move-alias                        point the AWS alias "kek" to a new key; returns the old ARN
"""

import base64
import json
import os
import re
import secrets
import ssl
import sys
import threading
from collections import defaultdict
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256

DIR, ADDRESS, VAULT_URL = Path(sys.argv[1]), sys.argv[2], sys.argv[3]
DELAY_SECONDS = {"slow": 30, "distant": 1.1}
KEY_FIELD = re.compile(r'"(?:[Pp]laintext|[Cc]iphertext(?:Blob)?|value)": ?"([^"]{40,})"')
SECRETS = set()


def new_secret():
    secret = secrets.token_hex(16)
    SECRETS.add(secret)
    return secret


class Service:
    """A subclass has `environment`, and two methods that return a status and a body: `serve` and `error`."""

    throttled = (429, "")


class Faults:
    """The fault of one service at one proxy."""

    def __init__(self, fault="pass", after=0):
        self.fault, self.after, self.calls, self.faults = fault, after, 0, 0
        self.ended = threading.Event()

    def next_fault(self):
        self.calls += 1
        fault = self.fault if self.calls > self.after else "pass"
        self.faults += fault != "pass"
        return fault


class Hsm(Service):
    def __init__(self, url):
        self.environment = {"HSM_FAULT_PROXY": ADDRESS}


class Aws(Service):
    """Adds what moto lacks: signatures, permissions, and some errors from the API reference of AWS KMS."""

    throttled = (400, "ThrottlingException")
    CALLER = "arn:aws:sts::123456789012:assumed-role/node/session"
    ERRORS = {
        "forbidden": ("AccessDeniedException", f"User: {CALLER} is not authorized to perform: kms:Encrypt"),
        "other-region": ("InvalidSignatureException", "Credential should be scoped to a valid region."),
        "clock-behind": ("InvalidSignatureException", "Signature expired: 20260101T000000Z is now earlier than ..."),
        "clock-ahead": ("InvalidSignatureException", "Signature not yet current: 20360101T000000Z is still later ..."),
        "deleted": ("KMSInvalidStateException", "The key is pending deletion."),
        "wrong-type": ("InvalidKeyUsageException", "The key usage is SIGN_VERIFY which is not valid for Encrypt."),
    }

    def __init__(self, url):
        from botocore.credentials import Credentials
        from moto.server import create_backend_app

        self.app, self.lock = create_backend_app("kms"), threading.Lock()
        self.credentials = Credentials("ASIATEST", new_secret(), new_secret())
        self.environment = {
            "AWS_ENDPOINT_URL_KMS": url,
            "AWS_ENDPOINT_URL_STS": f"{url}/sts",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ACCESS_KEY_ID": self.credentials.access_key,
            "AWS_SECRET_ACCESS_KEY": self.credentials.secret_key,
            "AWS_SESSION_TOKEN": self.credentials.token,
        }
        self.arn = self.new_key("CreateAlias", "kek")
        self.administer("DisableKey", KeyId=self.new_key("CreateAlias", "disabled"))

    def moto(self, headers, body):
        with self.lock:
            response = self.app.test_client().post("/", headers=headers, data=body)
        return response.status_code, response.text

    def administer(self, action, **fields):
        headers = {
            "Authorization": "AWS4-HMAC-SHA256 Credential=admin/20260101/eu-west-1/kms/aws4_request",
            "Content-Type": "application/x-amz-json-1.1",
            "X-Amz-Target": f"TrentService.{action}",
        }
        status, body = self.moto(headers, json.dumps(fields))
        assert status == 200, body
        return json.loads(body or "{}")

    def new_key(self, alias_action, name):
        key = self.administer("CreateKey")["KeyMetadata"]
        self.administer(alias_action, AliasName=f"alias/{name}", TargetKeyId=key["KeyId"])
        return key["Arn"]

    def is_signed(self, path, headers, body):
        from botocore.auth import SigV4Auth
        from botocore.awsrequest import AWSRequest

        service = "sts" if path == "/sts/" else "kms"
        pattern = rf"/\d+/([^/]+)/{service}/aws4_request, ?SignedHeaders=([^,]+), ?Signature=(\w+)"
        region, names, signature = re.search(pattern, headers["authorization"]).groups()
        signed = {name: headers[name] for name in names.split(";")}
        request = AWSRequest("POST", f"http://{ADDRESS}/aws-kms{path}", signed, body)
        request.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(self.credentials, service, region)
        text = signer.string_to_sign(request, signer.canonical_request(request))
        return signer.signature(text, request) == signature

    def error(self, status, code, message):
        return status, json.dumps({"__type": code, "message": message})

    def serve(self, method, path, headers, body):
        if headers["x-amz-security-token"] == "expired":
            return self.error(400, "ExpiredTokenException", "The security token included in the request is expired")
        if headers["x-amz-security-token"] != self.credentials.token:
            return self.error(400, "UnrecognizedClientException", "The security token is invalid.")
        if not self.is_signed(path, headers, body):
            return self.error(400, "InvalidSignatureException", "The request signature does not match.")
        if path == "/sts/":
            assert (dict(parse_qsl(body))["Action"], headers["accept"]) == ("GetCallerIdentity", "application/json")
            return 200, json.dumps({"GetCallerIdentityResponse": {"GetCallerIdentityResult": {"Arn": self.CALLER}}})
        arn = json.loads(body)["KeyId"]
        if error := self.ERRORS.get(arn.rpartition("/")[2] if ":123456789012:" in arn else "forbidden"):
            return self.error(400, *error)
        status, reply = self.moto(list(headers.items()), body)
        # If the ciphertext belongs to another key, moto denies access.
        return status, reply.replace("AccessDeniedException", "IncorrectKeyException")


class Vault(Service):
    def __init__(self, url):
        ca = DIR / "vault-ca.pem"
        self.tls = ssl.create_default_context(cafile=ca)
        self.administer("sys/mounts/transit", type="transit")
        self.administer("sys/auth/approle", type="approle")
        for name in ["kek", "forbidden"]:
            self.administer(f"transit/keys/{name}")
        self.administer("transit/keys/wrong-type", type="rsa-2048")
        self.administer("transit/keys/derived", derived=True)
        policies = {file.stem: file.read_text() for file in DIR.glob("*.policy")}
        for name, policy in policies.items():
            self.administer(f"sys/policies/acl/{name}", policy=policy)
        role, secret = "auth/approle/role/node", new_secret()
        self.administer(role, role_id="node", token_policies=list(policies), token_no_default_policy=True)
        self.administer(f"{role}/custom-secret-id", secret_id=secret)
        self.environment = {"VAULT_ADDR": url, "VAULT_CACERT": str(ca), "VAULT_TOKEN": "", "VAULT_TOKEN_FILE": ""}
        self.environment |= {"VAULT_ROLE_ID": "node", "VAULT_SECRET_ID": secret}

    def administer(self, path, **fields):
        status, body = self.serve("POST", f"/v1/{path}", {"x-vault-token": "root"}, json.dumps(fields))
        assert status < 300, body
        return json.loads(body or "{}")

    def error(self, status, code, message):
        return status, json.dumps({"errors": [message]})

    def change_key(self, action):
        """Vault cannot disable a key, but it can refuse its older versions."""
        if action == "disable":
            self.administer("transit/keys/kek/rotate")
        oldest = 2 if action == "disable" else 1
        self.administer("transit/keys/kek/config", min_decryption_version=oldest, deletion_allowed=True)
        if action == "delete":
            assert self.serve("DELETE", "/v1/transit/keys/kek", {"x-vault-token": "root"}, "")[0] < 300

    def serve(self, method, path, headers, body):
        connection = HTTPSConnection(urlsplit(VAULT_URL).netloc, context=self.tls)
        connection.request(method, path, body or None, dict(headers))
        response = connection.getresponse()
        reply = response.read().decode()
        connection.close()
        SECRETS.update(re.findall(r'"client_token":"([^"]+)"', reply))
        return response.status, reply


class Gcp(Service):
    throttled = (429, "RESOURCE_EXHAUSTED")
    ERRORS = {
        "forbidden": (403, "PERMISSION_DENIED", "Permission 'cloudkms.cryptoKeyVersions.useToEncrypt' denied."),
        "missing": (404, "NOT_FOUND", "CryptoKey not found."),
        "other-region": (404, "NOT_FOUND", "The request concerns location 'asia' but was sent to location 'global'."),
        "disabled": (400, "FAILED_PRECONDITION", "The key is not enabled, current state is: DISABLED."),
        "deleted": (400, "FAILED_PRECONDITION", "The key is not enabled, current state is: DESTROY_SCHEDULED."),
        "wrong-type": (400, "FAILED_PRECONDITION", "The operation is not valid for the purpose ASYMMETRIC_SIGN."),
    }
    # Errors of the token service, by the scope that the client asks for (GOOGLE_SCOPE).
    TOKEN_ERRORS = {
        "down": (503, "Service Unavailable"),
        "expired": (400, "invalid_grant: Token has been expired or revoked."),
        "clock": (400, "invalid_grant: Token must be a short-lived token and in a reasonable timeframe."),
    }

    def __init__(self, url):
        from google.cloud import kms_v1
        from google.cloud.kms_v1.services.key_management_service.transports import rest_base
        from google_crc32c import value

        self.types, self.crc32c = kms_v1, value
        # The HTTP rules of each RPC in Google's service.proto.
        service = rest_base._BaseKeyManagementServiceRestTransport
        rpcs = {"GetCryptoKey": self.get_crypto_key, "Encrypt": self.encrypt, "Decrypt": self.decrypt}
        self.routes = [
            (rule, getattr(kms_v1, f"{rpc}Request"), handler)
            for rpc, handler in rpcs.items()
            for rule in getattr(service, f"_Base{rpc}")._get_http_options()
        ]
        self.key, self.token = AESGCM(os.urandom(32)), new_secret()
        self.environment = {"CLOUDSDK_API_ENDPOINT_OVERRIDES_CLOUDKMS": url}
        self.environment["GCE_METADATA_HOST"] = urlsplit(url).netloc

    def error(self, status, code, message):
        return status, json.dumps({"error": {"code": status, "message": message, "status": code}})

    def serve(self, method, path, headers, body):
        from google.api_core import path_template

        _, is_metadata, page = path.partition("/computeMetadata/v1/instance/service-accounts/default/")
        if is_metadata:
            scope = page.partition("?scopes=")[2]
            if scope == "none" or scope in self.TOKEN_ERRORS or headers["metadata-flavor"] != "Google":
                return self.TOKEN_ERRORS.get(scope, (404, "Not Found"))
            token = new_secret() if scope == "revoked" else self.token
            if page == "?recursive=true":
                return 200, json.dumps({"email": "node@p.iam.gserviceaccount.com"})
            return 200, json.dumps({"access_token": token, "expires_in": 3599, "token_type": "Bearer"})
        if headers["authorization"] != f"Bearer {self.token}":
            return self.error(401, "UNAUTHENTICATED", "Request had invalid authentication credentials.")
        for rule, request_type, handler in self.routes:
            if rule["method"] == method.lower() and path_template.validate(rule["uri"], path):
                request = request_type.from_json(body if "body" in rule else "{}")
                before, after = re.split(r"\{name=.*\}", rule["uri"])
                request.name = path.removeprefix(before).removesuffix(after)
                return self.call(handler, request)
        return self.error(404, "NOT_FOUND", "The interface has no such route.")

    def call(self, handler, request):
        name = request.name.removeprefix("projects/p/locations/global/keyRings/r/cryptoKeys/")
        if name != "kek":
            return self.error(*self.ERRORS[name])
        for checksum in [field for field in type(request).meta.fields if field.endswith("_crc32c")]:
            if getattr(request, checksum) != self.crc32c(getattr(request, checksum.removesuffix("_crc32c"))):
                return self.error(400, "INVALID_ARGUMENT", "The checksum did not match the data.")
        try:
            reply = handler(request)
        except InvalidTag:
            return self.error(400, "INVALID_ARGUMENT", "Decryption failed: the ciphertext is invalid.")
        return 200, type(reply).to_json(reply, use_integers_for_enums=False)

    def get_crypto_key(self, request):
        return self.types.CryptoKey(primary={"state": "ENABLED", "algorithm": "GOOGLE_SYMMETRIC_ENCRYPTION"})

    def encrypt(self, request):
        nonce = os.urandom(12)
        data = nonce + self.key.encrypt(nonce, request.plaintext, request.additional_authenticated_data)
        reply = self.types.EncryptResponse(ciphertext=data, ciphertext_crc32c=self.crc32c(data))
        reply.name = f"{request.name}/cryptoKeyVersions/1"
        reply.verified_plaintext_crc32c = reply.verified_additional_authenticated_data_crc32c = True
        return reply

    def decrypt(self, request):
        data = request.ciphertext
        data = self.key.decrypt(data[:12], data[12:], request.additional_authenticated_data)
        return self.types.DecryptResponse(plaintext=data, plaintext_crc32c=self.crc32c(data))


class Azure(Service):
    throttled = (429, "Throttled")
    VERSION = "0123456789abcdef0123456789abcdef"
    ERRORS = {
        "forbidden": (403, "Forbidden", "Caller is not authorized to perform action.", "ForbiddenByRbac"),
        "missing": (404, "KeyNotFound", "A key with (name/id) missing was not found in this key vault."),
        "disabled": (403, "Forbidden", "Operation wrapKey is not allowed on a disabled key.", "KeyDisabled"),
        # A key that is deleted but recoverable looks like a missing key.
        "deleted": (404, "KeyNotFound", "A key with (name/id) deleted was not found in this key vault."),
        "wrong-type": (403, "Forbidden", "Operation wrapKey is not permitted on this key.", "KeyOperationForbidden"),
        "symmetric": (400, "BadParameter", "The algorithm RSA-OAEP-256 is not valid for a key of type oct-HSM."),
        "other-tenant": (401, "Unauthorized", "AKV10032: Invalid issuer."),
    }

    def __init__(self, url):
        from azure.keyvault.keys._generated import models
        from azure.keyvault.keys._generated._operations import _operations

        # The request builders are generated from Azure's API description. Placeholders turn their URLs into patterns.
        self.routes = []
        for handler in [self.get_key, self.wrap_key, self.unwrap_key]:
            build = getattr(_operations, f"build_key_vault_{handler.__name__}_request")
            request = build("NAME", "VERSION", api_version="API")
            pattern = re.escape(request.url).replace("NAME", r"([\w-]+)").replace("VERSION", r"(\w*)")
            self.routes.append((request.method, pattern.replace("API", r"7\.\d"), handler))
        self.models, self.key = models, rsa.generate_private_key(65537, 2048)
        claims = base64.urlsafe_b64encode(b'{"oid":"node","tid":"tenant"}').decode().rstrip("=")
        self.token = f"e30.{claims}.{new_secret()}"
        # Like real client secrets, this one has a character that a form encodes.
        self.secret = f"Ab18Q~{new_secret()}"
        self.environment = {"AZURE_KEYVAULT_ENDPOINT": url, "AZURE_AUTHORITY_HOST": url}
        self.environment |= {"AZURE_TENANT_ID": "tenant", "AZURE_CLIENT_ID": "node", "AZURE_CLIENT_SECRET": self.secret}
        self.environment["AZURE_POD_IDENTITY_AUTHORITY_HOST"] = url
        # The test's replacement for `az` prints this token.
        self.environment["TEST_AZ_TOKEN"] = self.token

    def error(self, status, code, message, inner=None):
        """Has the fields of both Key Vault and the token service."""
        error = {"code": code, "message": message, "innererror": {"code": inner}}
        return status, json.dumps({"error": error, "error_description": message})

    def serve(self, method, path, headers, body):
        if path.startswith("/metadata/"):
            return 404, "Not Found"
        if path.startswith("/msi/token?"):
            expected = {"api-version": "2019-08-01", "resource": "https://vault.azure.net", "client_id": "node"}
            if dict(parse_qsl(path.partition("?")[2])) != expected or headers["x-identity-header"] != self.secret:
                return 401, json.dumps({"message": f"Invalid header {headers['x-identity-header']}"})
            return 200, json.dumps({"access_token": self.token})
        if path == "/tenant/oauth2/v2.0/token":
            expected = {"grant_type": "client_credentials", "scope": "https://vault.azure.net/.default"}
            if dict(parse_qsl(body)) != expected | {"client_id": "node", "client_secret": self.secret}:
                return self.error(401, "invalid_client", "AADSTS7000215: Invalid client secret provided.")
            return 200, json.dumps({"token_type": "Bearer", "expires_in": 3599, "access_token": self.token})
        if headers["authorization"] != f"Bearer {self.token}":
            return self.error(401, "Unauthorized", "AKV10000: Request is missing a Bearer or PoP token.")
        for route_method, pattern, handler in self.routes:
            if route_method == method and (match := re.fullmatch(pattern, path)):
                name, version = match.groups()
                return handler(version, body) if name == "kek" else self.error(*self.ERRORS[name])
        return self.error(404, "NotFound", "The interface has no such route.")

    def get_key(self, version, body):
        bundle = self.models.KeyBundle(key={"kty": "RSA"}, attributes=self.models.KeyAttributes(enabled=True))
        return 200, json.dumps(bundle.as_dict())

    def wrap_key(self, version, body):
        return self.transform(self.key.public_key().encrypt, body)

    def unwrap_key(self, version, body):
        # Without a version, Azure would use the newest one, which may not have wrapped the key.
        assert version == self.VERSION
        return self.transform(self.key.decrypt, body)

    def transform(self, operation, body):
        request = self.models.KeyOperationsParameters(json.loads(body))
        assert request.algorithm == self.models.JsonWebKeyEncryptionAlgorithm.RSA_OAEP256
        try:
            value = operation(request.value, padding.OAEP(padding.MGF1(SHA256()), SHA256(), None))
        except ValueError:
            return self.error(400, "BadParameter", "The parameter is incorrect.")
        value = base64.urlsafe_b64encode(value).decode().rstrip("=")
        reply = {"kid": f"https://test.vault.azure.net/keys/kek/{self.VERSION}", "value": value}
        return 200, json.dumps(self.models.KeyOperationResult(reply).as_dict())


def damage(field):
    """Changes one character of a key, so that it is still valid Base64."""
    text = field[0]
    return text[:-20] + ("B" if text[-20] == "A" else "A") + text[-19:]


def listen(address):
    server = ThreadingHTTPServer(("127.0.0.1", int(address.rpartition(":")[2])), Proxy)
    server.faults = defaultdict(Faults)
    # Without a poll interval, an idle proxy uses no CPU time.
    threading.Thread(target=server.serve_forever, args=[None], daemon=True).start()


def control(server, page, service=None, fault=None, after=None, address=None):
    if page == "listen":
        return listen(address)
    if page == "environment":
        return {name: value for each in SERVICES.values() for name, value in each.environment.items()}
    if page == "secrets":
        return list(SECRETS)
    if page == "vault-token":
        reply = SERVICES["vault-transit"].administer("auth/token/create", policies=["kek"], ttl="1h")
        return reply["auth"]["client_token"]
    if page == "move-alias":
        aws = SERVICES["aws-kms"]
        old, aws.arn = aws.arn, aws.new_key("UpdateAlias", "kek")
        return old
    if page.endswith("-vault-key"):
        return SERVICES["vault-transit"].change_key(page.partition("-")[0])
    if page == "fault":
        server.faults[service].ended.set()
        server.faults[service] = Faults(fault, int(after))
    return [server.faults[service].calls, server.faults[service].faults]


class Proxy(BaseHTTPRequestHandler):
    def do_GET(self):
        name, _, path = self.path[1:].partition("/")
        # The address of Google's metadata server cannot have a path.
        if name == "computeMetadata":
            name, path = "gcp-kms", self.path[1:]
        body = self.rfile.read(int(self.headers["content-length"] or 0)).decode()
        with LOCK:
            if name == "control":
                page, _, query = path.partition("?")
                return self.reply(200, json.dumps(control(self.server, page, **dict(parse_qsl(query)))))
            service, faults = SERVICES[name], self.server.faults[name]
            fault = faults.next_fault()
            SECRETS.update(KEY_FIELD.findall(body) if re.search(r'laintext"|/wrapkey', body + path) else [])
        faults.ended.wait(DELAY_SECONDS.get(fault, 0))
        if name == "pkcs11":
            self.reply(200, fault)
        elif fault == "throttle":
            self.reply(*service.error(*service.throttled, "Rate exceeded"))
        elif fault == "garbage":
            self.reply(200, "<html>Please log in</html>")
        elif fault == "echo":
            # The credentials come first, because a client may shorten the message.
            names = ["x-amz-security-token", "x-vault-token", "authorization"]
            quoted = " ".join([self.headers.get(name, "")[:120] for name in names] + [body])
            self.reply(*service.error(500, "Internal", f"cannot handle {quoted}"))
        elif fault != "cut-off":
            status, text = service.serve(self.command, f"/{path}", self.headers, body)
            self.reply(status, KEY_FIELD.sub(damage, text) if fault == "wrong-bytes" else text)

    do_POST = do_GET

    def reply(self, status, text):
        self.send_response(status)
        self.send_header("content-length", len(text.encode()))
        self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(text.encode())


CLASSES = {"aws-kms": Aws, "vault-transit": Vault, "gcp-kms": Gcp, "azure-kv": Azure, "pkcs11": Hsm}
SERVICES = {name: CLASSES[name](f"http://{ADDRESS}/{name}") for name in sys.argv[4:]}
LOCK = threading.Lock()
ThreadingHTTPServer.request_queue_size = 128
listen(ADDRESS)
print("ready for calls", flush=True)
threading.Event().wait()
