// A PKCS#11 module that passes all calls to SoftHSM, and injects faults into the calls that reach the token.
// Before each such call, it asks the proxy of tests/python/kms_server.py for the fault. The proxy also causes delays.
// The compiler's command line defines SOFTHSM, the path of the real module.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <p11-kit/pkcs11.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static CK_FUNCTION_LIST *real, wrapped;

// A server must not run the exit handlers of a module, because another thread may still use the module.
__attribute__((destructor)) static void refuse_exit_handlers(void) {
    if (strcmp(program_invocation_short_name, "elastickv") == 0) abort();
}

// Returns the error code of the next fault, or CKR_OK. Sets `damage` if the output of the call must be wrong.
static CK_RV next_fault(int *damage) {
    struct sockaddr_in proxy = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    proxy.sin_port = htons(atoi(strrchr(getenv("HSM_FAULT_PROXY"), ':') + 1));
    int connection = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (connect(connection, (struct sockaddr *)&proxy, sizeof proxy) != 0) abort();
    dprintf(connection, "GET /pkcs11/ HTTP/1.0\r\n\r\n");
    char reply[512] = "";
    if (recv(connection, reply, sizeof reply - 1, MSG_WAITALL) <= 0) abort();
    close(connection);
    if (damage) *damage = strstr(reply, "wrong-bytes") != NULL;
    if (strstr(reply, "cut-off")) return CKR_DEVICE_REMOVED;
    if (strstr(reply, "throttle")) return CKR_SESSION_COUNT;
    if (strstr(reply, "garbage")) return CKR_VENDOR_DEFINED | 0xbad;
    return CKR_OK;
}

static CK_RV open_session(CK_SLOT_ID slot, CK_FLAGS flags, void *app, CK_NOTIFY notify, CK_SESSION_HANDLE *session) {
    CK_RV fault = next_fault(NULL);
    return fault ? fault : real->C_OpenSession(slot, flags, app, notify, session);
}

static CK_RV login(CK_SESSION_HANDLE session, CK_USER_TYPE user, CK_BYTE *pin, CK_ULONG length) {
    CK_RV fault = next_fault(NULL);
    return fault ? fault : real->C_Login(session, user, pin, length);
}

static CK_RV find_objects_init(CK_SESSION_HANDLE session, CK_ATTRIBUTE *attributes, CK_ULONG count) {
    CK_RV fault = next_fault(NULL);
    return fault ? fault : real->C_FindObjectsInit(session, attributes, count);
}

static CK_RV transform(CK_C_Encrypt call, CK_SESSION_HANDLE session, CK_BYTE *in, CK_ULONG in_length, CK_BYTE *out,
                       CK_ULONG *out_length) {
    // The real call comes first because it ends the operation in the session, as a failed call of an HSM does.
    CK_RV result = call(session, in, in_length, out, out_length);
    // Without a buffer, the caller only asks for the length of the output.
    if (!out) return result;
    int damage;
    CK_RV fault = next_fault(&damage);
    if (damage && result == CKR_OK) out[0] ^= 1;
    return fault ? fault : result;
}

static CK_RV encrypt(CK_SESSION_HANDLE session, CK_BYTE *in, CK_ULONG in_length, CK_BYTE *out, CK_ULONG *out_length) {
    return transform(real->C_Encrypt, session, in, in_length, out, out_length);
}

static CK_RV decrypt(CK_SESSION_HANDLE session, CK_BYTE *in, CK_ULONG in_length, CK_BYTE *out, CK_ULONG *out_length) {
    return transform(real->C_Decrypt, session, in, in_length, out, out_length);
}

CK_RV C_GetFunctionList(CK_FUNCTION_LIST **list) {
    CK_C_GetFunctionList real_list = dlsym(dlopen(SOFTHSM, RTLD_NOW | RTLD_DEEPBIND), "C_GetFunctionList");
    CK_RV result = real_list(&real);
    wrapped = *real;
    wrapped.C_OpenSession = open_session;
    wrapped.C_Login = login;
    wrapped.C_FindObjectsInit = find_objects_init;
    wrapped.C_Encrypt = encrypt;
    wrapped.C_Decrypt = decrypt;
    *list = &wrapped;
    return result;
}
