//! Errors about connections, timeouts and unavailable nodes.

super::entries! {
    CannotConnect 1001 NotConnected {
        title: "cannot connect to any endpoint",
        state: "nothing was sent",
        hint: "elastickv-admin cluster status --endpoint HOST:PORT   # the gRPC address of a running node",
        story: "The command tried all endpoints and all known addresses of members. The message shows why each \
                connection failed. The text 'connection refused' means that no process listens on the port. The text \
                'no connection within ...' means that packets are dropped or the host is down. The message may also \
                list addresses that you did not specify. The members advertise these addresses (--advertise), and your \
                machine must be able to reach them.",
    }
    NoLeader 1002 NotConnected {
        title: "the cluster has no leader",
        state: "nothing was changed; reads with --stale still work",
        hint: "{cli} doctor   # shows the cause, and the way out",
        story: "Some members answer, but none of them knows a leader. An election normally takes a second or two. If \
                the problem lasts longer, too few voters are connected to form a majority. `cluster status` shows \
                which voters do not answer. If a majority of the voters has permanently lost its data, `cluster recover` \
                continues with the remaining members.",
    }
    NoQuorum 1003 NotConnected {
        title: "the leader has no quorum",
        state: "nothing was changed; acknowledged writes are safe; reads with --stale still work",
        hint: "{cli} doctor   # shows the cause, and the way out",
        story: "The leader cannot reach a majority of the voters, so it rejects new writes. Start the missing voters \
                with their own data directories. If a voter starts with an empty directory, the cluster rejects it. If \
                a majority has permanently lost its data, `cluster recover` continues with the remaining members.",
    }
    NotReady 1004 NotConnected {
        title: "the node is not ready",
        state: "nothing was changed",
        hint: "fix any problem shown in the message, then: {cli} cluster wait --for ready",
        story: "The node answers but rejects requests. It may be starting, catching up with the log, or waiting for \
                its KEK. It may also have a disk problem. The message shows the reason. A node that is still starting \
                returns this error for every command.",
    }
    NotElastickv 1005 NotConnected {
        title: "the server is not an elastickv node, or has an incompatible version",
        state: "nothing was changed",
        hint: "check the port: use the gRPC port, not the metrics port",
        story: "The server at this address does not know the requested gRPC service. Usually, the endpoint contains \
                the metrics port instead of the gRPC port.",
    }
    NoAnswer 1006 NotConnected {
        title: "no answer in time",
        state: "nothing was changed by this command",
        hint: "use a longer --timeout or --deadline; the node may also wait for a leader, which `doctor` shows",
        story: "A read request got no answer in time. --timeout limits a single call, and --deadline limits the whole \
                command. If a write gets no answer, the error is EK-1007 instead. If only some keys get no answer, \
                their range may be unavailable; `doctor` reports that.",
    }
    OutcomeUnknown 1007 OutcomeUnknown {
        title: "the change was sent, but no answer arrived",
        state: "unknown: either the whole change took effect, or none of it",
        hint: "run the same command again with the same --op-id",
        story: "The connection was lost, or the time limit passed, before an answer arrived. The change may or may not \
                take effect. Run the same command again with the same --op-id. This is safe: the servers never apply \
                the change twice.",
    }
    Busy 1008 NotConnected {
        title: "the node is overloaded",
        state: "nothing was changed",
        hint: "try again later, or with a longer --deadline",
        story: "The request queue of the node is full, so the node rejects new requests. The command retried until its \
                --deadline passed.",
    }
    LeaderMoved 1009 NotConnected {
        title: "the leader could not be found",
        state: "nothing was changed",
        hint: "{cli} cluster wait --for leader   # if only this machine cannot reach the leader, use another one",
        story: "No node answered as the leader, but the cluster may still have one. An election may be in progress, \
                the members may advertise wrong addresses, or your machine may be too busy or cut off. An encryption \
                operation can also end with this error if the leader changes before its first step. Run the command \
                again, with a longer --timeout or on another machine.",
    }
    MemberUnreachable 1010 NotConnected {
        title: "the leader cannot reach another node",
        state: "nothing was changed",
        hint: "check that the node runs, and that the leader can reach its address",
        story: "The leader could not connect to the node that the message names. The node must be reachable from the \
                leader's machine, not only from your machine.",
    }
    Partial 1011 Partial {
        title: "some members failed or did not answer",
        state: "the output shows the result for each member",
        hint: "{cli} cluster status",
        story: "The command was sent to several members. The output has one row for each member. A row with an error \
                means that the member failed or did not answer. The other members succeeded. You can run the command \
                again.",
    }
    ServerFault 1013 Unexpected {
        title: "a replica has stopped after a fault",
        state: "acknowledged writes are safe on the other members",
        hint: "{cli} cluster status   # and read the server log of that node",
        story: "The replica detected a disk error or damaged data. It stopped to avoid returning wrong data. The \
                server log of the node shows the fault. The replica serves no requests until the node is restarted. \
                The cluster continues to work if a majority of the voters is still running.",
    }
    TlsFailed 1014 NotConnected {
        title: "a TLS certificate was rejected",
        state: "nothing was changed",
        hint: "compare the files of --tls-ca, --tls-cert and --tls-key with those of the server",
        story: "The TLS handshake failed. The server rejects your certificate if it has expired or comes from an \
                untrusted CA. If the message says UnknownIssuer, add the server's CA to --tls-ca. If it says \
                NotValidForName, the server's certificate is for another host name. Connect with that name, or set \
                --tls-server-name. If the message says Expired, renew the server's certificate. If it mentions corrupt \
                data or a wrong version, the node does not use TLS. If it says that the node uses TLS, add --tls-ca.",
    }
    NoCommit 1015 NotConnected {
        title: "the leader cannot commit",
        state: "acknowledged writes are safe",
        hint: "{cli} doctor   # shows the cause, and the way out",
        story: "A majority of the voters answers the leader, but does not store its log entries. Typically, one voter \
                is down, and the disk of another one is full. All writes fail. A leader that has committed nothing \
                since its election serves no reads either. Start the missing voter, or free disk space. The group \
                then continues by itself. `cluster remove` and `cluster recover` do not help.",
    }
    CertificateNotInstalled 1016 Partial {
        title: "some nodes keep their old certificate",
        state: "the listed files and the other nodes have new certificates",
        hint: "if another tool manages the certificate of a node, renew it there; otherwise, remove the cause and run the command again",
        story: "A node does not replace a certificate file that is a symbolic link, is read-only, or belongs to another \
                user. Such a file usually belongs to a tool like cert-manager, which would overwrite it again. The \
                command also skips a certificate from another CA. A node that is down, or whose certificate has \
                expired, needs the file: copy the renewed nodes/NAME/node.crt or NAME.crt to the path in its setting \
                tls-cert. A running node loads it within three seconds.",
    }
}
