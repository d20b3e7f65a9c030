//! Authentication and authorization.

super::entries! {
    Unauthenticated 1101 NotPermitted {
        title: "not authenticated",
        state: "nothing was changed",
        hint: "use --tls-cert and --tls-key, or --token-file; the servers' access file must list you",
        story: "A node accepts only the identities in its access file. The file lists certificates by their common \
                name, and tokens by their hash. You sent no credentials, or the file does not list them, or your \
                certificate has expired. If you send both a token and a certificate, the node identifies you by the \
                token.",
    }
    NotPermitted 1102 NotPermitted {
        title: "not permitted",
        state: "nothing was changed",
        hint: "ask the administrator to add the required role to your entry in the access file",
        story: "The node knows who you are, but your roles do not allow this call. The roles named `read` and `write` \
                give access to keys and values. The role `operate` allows maintenance: snapshots, backups, `encryption \
                rewrite`, `cluster drain` and leadership transfers. The role `admin` allows you to manage members and \
                encryption keys. Roles are independent: for example, `admin` does not include `read`. Servers reload \
                the access file automatically. Calls between nodes need a node certificate.",
    }
    BadCredentials 1103 Usage {
        title: "a certificate, key or token cannot be used",
        state: "nothing was sent",
        hint: "check the content, the owner and the permissions of the file",
        story: "A certificate, key or token file is unreadable, has the wrong content, or has unsafe permissions. \
                Private keys and tokens must be readable only by their owner (chmod 600). If root owns the file, the \
                modes 0640 and 0440 are also accepted. Certificates must not be writable by other users. Each file, \
                except the --tls-ca file, must belong to you or to root. The `certs` commands apply these rules to the \
                files of the CA as well.",
    }
    CredentialExists 1104 Refused {
        title: "a certificate, key or token file already exists",
        state: "no file was created",
        hint: "use another directory, or move the old files away",
        story: "`certs` never overwrites a file, because an overwritten key is lost. To replace a certificate, create \
                a new certificate in another directory, and move the new file to the old path. Servers load the new \
                certificate without a restart.",
    }
}
