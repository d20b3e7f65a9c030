//! Authentication and authorization.

super::entries! {
    Unauthenticated 1101 NotPermitted {
        title: "not authenticated",
        state: "nothing was changed",
        hint: "use --tls-cert and --tls-key, or --token-file; you must be a user, or be listed in the access file",
        story: "A node accepts only the users of the cluster and the identities in its access file. You sent no \
            credentials, or they belong to neither, or they have expired. If you send both a token and a certificate, \
            the node identifies you by the token.",
    }
    NotPermitted 1102 NotPermitted {
        title: "not permitted",
        state: "nothing was changed",
        hint: "ask an administrator for the role or the grant; `user can` explains a decision",
        story: "The node knows who you are, but you may not make this call. For data, a user needs a grant, and an entry \
            of the access file needs the role `read` or `write`. The role `operate` allows maintenance: snapshots, \
            backups, `encryption rewrite`, `cluster drain` and leadership transfers. The role `admin` allows you to \
            manage users, members and encryption keys. Roles are independent: for example, `admin` does not include \
            `read`. Calls between nodes need a node certificate.",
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

    UnknownUser 1105 Usage {
        title: "there is no such user",
        state: "nothing was changed",
        hint: "{cli} user list",
        story: "The cluster has no user with this name. The `user` commands do not manage the operators in the access \
            file. To change those, edit the file on each node.",
    }

    UserExists 1106 Refused {
        title: "the name of the user is taken",
        state: "nothing was changed",
        hint: "choose another name; to get new secrets for this user: {cli} user rotate NAME",
        story: "A user or an entry of the access file already has this name. Names must be unique, because the audit \
            log and client certificates identify a caller by its name.",
    }

    BadGrant 1107 Usage {
        title: "a name, role or grant is invalid",
        state: "nothing was changed",
        hint: "elastickv-admin user --help",
        story: "A grant has the form ACTIONS=RESOURCE, such as `write=redis:shop:*`. A name may end with `*`, and has no \
            other wildcards. Quote a grant, so that the shell does not expand it. There are no exceptions to a grant: \
            to revoke a part, revoke the whole grant and add the remaining parts.",
    }

    LastAdministrator 1108 Refused {
        title: "the last administrator cannot be removed",
        state: "nothing was changed",
        hint: "{cli} user add NAME admin   # then try again",
        story: "No other user has the role `admin`, and the access file of the node lists no administrator. After this \
            change, no caller could manage users, members or encryption keys.",
    }

    NotGranted 1109 FaultFound {
        title: "the user may not do this",
        state: "nothing was changed",
        hint: "{cli} user grant NAME ACTION=RESOURCE",
        story: "`user can` found no grant that contains both the action and the whole resource. `redis:NAME` means the \
            key in all databases. To ask about one database, use `redis/0:NAME`.",
    }

    UsersUnprotected 1110 Warnings {
        title: "the cluster does not protect its users",
        state: "the change was made",
        hint: "set up TLS, then: {cli} encryption enable   # afterwards, replace the secrets with `user rotate`",
        story: "A node without TLS identifies no client, so every client may do everything. A cluster without \
            encryption stores the secrets of access keys as plaintext, like any other value. Tokens are always stored \
            as hashes.",
    }

    QuotaExceeded 1111 Refused {
        title: "a storage quota is used up",
        state: "this write had no effect",
        hint: "{cli} quota list   # then delete data, or use `quota set`",
        story: "The keys with a prefix have reached their quota. Reads and deletes still work. After a deletion, \
            the cluster needs a few seconds to measure the keys again.",
    }

    BadResource 1112 Usage {
        title: "the resource is not valid here",
        state: "nothing was changed",
        hint: "the --help of the command shows the forms of a resource",
        story: "A quota applies to a whole bucket, table, queue or Redis database, or to a prefix of gRPC keys. An id \
            from the audit log can be resolved only by its own cluster, or by one that was restored from it.",
    }

    UnknownIssuer 1113 Usage {
        title: "there is no such issuer",
        state: "nothing was changed",
        hint: "{cli} user issuer list",
        story: "The cluster trusts no OpenID Connect issuer with this name. `user issuer set` adds one.",
    }
    BadIssuer 1114 Usage {
        title: "the issuer or the mapping is not valid",
        state: "nothing was changed",
        hint: "the --help of the command explains its arguments",
        story: "An issuer has one HTTPS URL, which cannot change. A mapping needs an audience and at least one claim. \
            To remove a mapping, give exactly its audience and its claims. A cluster can trust 16 issuers, with 500 \
            mappings each.",
    }
    IssuerUnreachable 1115 Refused {
        title: "the cluster cannot get the keys of the issuer",
        state: "nothing was changed",
        hint: "check the URL and --ca-file, and that the nodes can reach the issuer without credentials",
        story: "A node reads URL/.well-known/openid-configuration, and then the keys at its `jwks_uri`. Both need \
            HTTPS. The first document must name exactly the given URL. A Kubernetes API server answers with 401 or \
            403 until the role system:service-account-issuer-discovery is bound to system:unauthenticated.",
    }
    TokenCommandFailed 1116 Usage {
        title: "the token command has given no token",
        state: "nothing was sent",
        hint: "run the command of --token-command or of the context in a shell, and check its output",
        story: "The command runs with `sh -c`, and gets no input. It must print one token, or an ExecCredential as \
            the plugins of kubectl do, and exit with 0.",
    }
    CredentialEnds 1117 Warnings {
        title: "a token or an access key expires soon",
        state: "after its end, the nodes reject it, even on open connections",
        hint: "{cli} user rotate NAME --keep-old 1d --valid-for 90d",
        story: "`doctor` warns 14 days before the end. It checks your own token. With the role admin, it also checks \
            all users, and the access file of each member that answers. New secrets get the same lifetime as the old \
            ones, unless you use --valid-for. If the end is intended, remove the user afterwards.",
    }
    JournalFull 1120 Refused {
        title: "the journal has no room for further calls of this user",
        state: "the call had no effect",
        hint: "as an administrator: elastickv-admin audit configure --max-size SIZE",
        story: "A destructive call needs an entry in the journal, and one user must not displace the entries of others. \
            So the largest users are refused first, when the calls have filled three quarters of their space. Other \
            users are refused when it is full. The role admin is never refused for this reason.",
    }

    NoJournal 1121 Refused {
        title: "this node keeps no journal",
        state: "nothing was changed",
        hint: "give the nodes certificates and an access file, as docs/operator-guide/tls.md describes",
        story: "A node without TLS identifies no client, and any client could forge its entries. It still writes audit \
            lines to its log.",
    }

    BadSecret 1122 Usage {
        title: "a supplied secret cannot be used",
        state: "nothing was changed",
        hint: "supply a random secret, such as the output of `openssl rand -hex 32`",
        story: "A token and a secret access key need 32 to 256 ASCII characters that look random. The cluster stores a \
            fast hash of a token, so a password is not good enough. No two users may have the same token, or the same \
            id of an access key.",
    }

    LockOut 1123 Refused {
        title: "the file would lock you out",
        state: "nothing was changed",
        hint: "keep your own user in the file, or let another administrator apply it",
        story: "`cluster apply` never removes its caller, takes the role `admin` from it, or ends the credentials that it \
            uses. To replace your own token, add `--keep-old 1h`.",
    }
}
