//! Errors in the command line, and errors with local files.

super::entries! {
    Usage 1 Usage {
        title: "invalid command line",
        state: "nothing was sent",
        hint: "{cli} --help",
        story: "An argument is unknown, missing, or has an invalid value. Every command shows its arguments and \
                examples with --help.",
    }
    UnknownMember 2 Usage {
        title: "unknown member",
        state: "nothing was sent",
        hint: "{cli} cluster status",
        story: "Specify a member by its full name or its address, as `cluster status` shows them. Names cannot be \
                abbreviated.",
    }
    AmbiguousMember 3 Usage {
        title: "several members have this address",
        state: "nothing was sent",
        hint: "{cli} cluster status",
        story: "Several members advertise the address that you passed. Use the name of the member instead, and find \
                out why two nodes have the same address.",
    }
    BadInput 4 Usage {
        title: "invalid input",
        state: "nothing was sent",
        hint: "{cli} kv --help",
        story: "A key or value does not match the encoding that you chose with --keys or --values. This error also \
                occurs if an input file cannot be read, is too long, or has the wrong content.",
    }
    UnknownCode 5 Usage {
        title: "unknown error code",
        state: "nothing was sent",
        hint: "{cli} explain",
        story: "`explain` without an argument lists all codes. You can write a code as EK-1003, as 1003, or by its \
                name, NoQuorum.",
    }
    ConfirmationNeeded 6 Usage {
        title: "an irreversible step was not confirmed",
        state: "nothing was sent",
        hint: "run the command on a terminal, or add --yes --expect-cluster NAME",
        story: "Before an irreversible step, the command asks you to type the name of the cluster. This needs a \
                terminal. In a script, pass both --yes and --expect-cluster NAME. --expect-cluster makes the command \
                fail if the cluster has a different name.",
    }
    Declined 7 Declined {
        title: "the user did not confirm the step",
        state: "nothing was sent",
        hint: "run the command again, and type the name of the cluster exactly as shown",
        story: "You did not type the correct name of the cluster, or you closed the prompt.",
    }
    Interrupted 8 Interrupted {
        title: "interrupted",
        state: "no change was sent",
        hint: "run the command again",
        story: "The command received SIGINT (Ctrl-C) before it sent a change. The exit status is 130. If a change was \
                already sent, the command reports EK-1007 instead.",
    }
    Terminated 9 Terminated {
        title: "terminated by a signal",
        state: "no change was sent",
        hint: "run the command again",
        story: "The command received SIGTERM before it sent a change. The exit status is 143. If a change was already \
                sent, the command reports EK-1007 instead.",
    }
    BadName 10 Usage {
        title: "invalid name or address",
        state: "nothing was changed",
        hint: "{cli} cluster add --help",
        story: "The name of a node starts with a letter or digit and contains only letters, digits, '.', '_' and '-'. \
                An address has the form host:port, or [v6]:port for IPv6.",
    }
    LocalFile 11 Unexpected {
        title: "a local file cannot be read or written",
        state: "the error is local; any change already made to the cluster stays in effect",
        hint: "check the path, its permissions and the free disk space",
        story: "The command could not read or write a file on this machine, or could not write its result to standard \
                output. The command may have changed the cluster before this error. So check the cluster before you \
                run the command again.",
    }
    BadContextFile 12 Usage {
        title: "invalid context file",
        state: "nothing was sent",
        hint: "correct the line shown in the message, or use no context: --context none",
        story: "The context file ($XDG_CONFIG_HOME/elastickv/admin.yaml) has an unknown setting or an invalid value. \
                This error also occurs if there is no home directory, or if other users can write to the file. To fix \
                the permissions, use chmod 600. To ignore the file for now, pass --context none.",
    }
    UnknownContext 13 Usage {
        title: "unknown context",
        state: "nothing was sent",
        hint: "elastickv-admin context list",
        story: "No context has this name. Names of contexts cannot be abbreviated. `context add` creates a context.",
    }
    ContextExists 14 Refused {
        title: "the context already exists",
        state: "nothing was changed",
        hint: "elastickv-admin context show NAME   # then add --replace to change it",
        story: "`context add` changes an existing context only with --replace. With --replace, the settings that you \
                omit stay unchanged.",
    }
    ContextFileBusy 15 Conflict {
        title: "another command is changing the context file",
        state: "nothing was changed",
        hint: "run the command again",
        story: "Another `context` command has held the lock of the context file for several seconds. The lock is \
                released when that process ends.",
    }
    ProtectedContext 16 Usage {
        title: "a protected context needs a reason and the cluster name for each change",
        state: "no change was sent",
        hint: "add --reason TEXT; in a script, also add --expect-cluster NAME",
        story: "In a protected context, every change needs a reason and the name of the cluster. The reason is stored \
                in the history of operations or in the servers' audit log. Type the name of the cluster when the \
                command asks for it, or pass the name with --expect-cluster. In scripts, irreversible steps also need \
                --yes.",
    }
    UnknownKind 17 Usage {
        title: "unknown kind of JSON document",
        state: "nothing was sent",
        hint: "{cli} schema --list",
        story: "Each JSON document of this program has a field `kind`. Pass the value of this field to `schema`, for \
                example ClusterStatus.",
    }
    BadLogLevel 20 Usage {
        title: "invalid log level",
        state: "the log level of the nodes was not changed",
        hint: "{cli} cluster log-level debug --for 10m",
        story: "A level is error, warn, info, debug or trace. To set the level of a single module of the server, write \
                MODULE=LEVEL, such as elastickv_log=debug. Separate several modules with commas. Third-party libraries \
                never log at debug or trace, because they could log user data. The time given with --for must not \
                exceed 24 hours.",
    }
    BadSettingsFile 21 Usage {
        title: "the settings file is not valid",
        state: "nothing was changed",
        hint: "elastickv-admin cluster apply --help   # shows an example of the file",
        story: "The message names the line and the column. `elastickv-admin schema SettingsFile` prints a JSON Schema \
            with all keys, which editors can use for completion.",
    }

    SettingsDiffer 22 FaultFound {
        title: "the cluster differs from the settings file",
        state: "nothing was changed",
        hint: "run the command again without --dry-run, or change the file",
        story: "The file is valid, and the servers would accept it. Either the file has changed, or an operator has \
            changed the cluster with other commands. `audit list --changes` shows who did that.",
    }

    SettingsChanged 23 Conflict {
        title: "the settings have changed since the plan was shown",
        state: "nothing was changed",
        hint: "run the same command again, and review the new plan",
        story: "Another command has changed the settings while `cluster apply` waited for the confirmation.",
    }

    Unexpected 99 Unexpected {
        title: "unexpected error",
        state: "unknown; check the data before you run the command again",
        hint: "{cli} version   # compare it with the BUILD column of: {cli} cluster status",
        story: "A node returned an unknown error, or it rejected a request that should be valid. Usually, the servers \
                are newer than this program.",
    }
}
