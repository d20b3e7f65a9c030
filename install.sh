#!/bin/sh
#: install.sh [--prefix DIR] [--sysconfdir DIR] [--archive FILE | --binaries DIR]
#:
#: Install both programs, manual pages, completions, the systemd unit, guides, runbooks and monitoring files under a prefix (/usr/local).
#: Run this script in an unpacked release archive, or name the archive with --archive. To install from the source, build
#: first: cargo build --release -p elastickv -p elastickv-admin --features pkcs11.
#: Existing files are replaced, and no service is started. For packaging, set DESTDIR; it is prepended to every path.
set -eu
umask 022
unset CDPATH
usage() { sed -n 's/^#: \{0,1\}//p' "$0"; }

source=$(cd "$(dirname "$0")" && pwd)
prefix=/usr/local
sysconfdir=/etc
binaries=$source/bin
[ -d "$binaries" ] || binaries=$source/target/release
archive=
while [ $# -gt 0 ]; do
    case $1 in
    -h | --help)
        usage
        exit 0
        ;;
    --prefix | --sysconfdir | --archive | --binaries)
        [ -n "${2-}" ] || { usage >&2; exit 2; }
        case $1 in --prefix) prefix=$2 ;; --sysconfdir) sysconfdir=$2 ;; --archive) archive=$2 ;; *) binaries=$2 ;; esac
        shift 2
        ;;
    *)
        usage >&2
        exit 2
        ;;
    esac
done
for path in "$prefix" "$sysconfdir"; do
    case $path in
    *[!A-Za-z0-9/._-]*) echo "install.sh: $path contains characters that are not allowed in a systemd unit" >&2; exit 2 ;;
    /*) ;;
    *) echo "install.sh: $path is not an absolute path" >&2; exit 2 ;;
    esac
done

if [ -n "$archive" ]; then
    unpacked=$(mktemp -d)
    trap 'rm -rf "$unpacked"' EXIT
    if ! tar -C "$unpacked" --strip-components=1 -xzf - <"$archive" || [ ! -f "$unpacked/bin/elastickv" ]; then
        echo "install.sh: $archive is not a complete release archive; nothing was installed" >&2
        exit 1
    fi
    # Only the script of that release knows its files.
    sh "$unpacked/install.sh" --prefix "$prefix" --sysconfdir "$sysconfdir"
    exit
fi

root=${DESTDIR-}
share=$root$prefix/share
for program in elastickv elastickv-admin; do
    [ -f "$binaries/$program" ] || { echo "install.sh: $binaries/$program is not built" >&2; exit 1; }
done
# A truncated program, or one for another platform, must not replace a working one. Its source may be mounted with noexec.
if [ -z "$root" ]; then
    trial=$prefix/bin/.new.$$
    mkdir -p "$prefix/bin"
    trap 'rm -f "$trial"' EXIT
    for program in elastickv elastickv-admin; do
        cp "$binaries/$program" "$trial"
        chmod 755 "$trial"
        # The shell runs an empty file without an error, so only the output counts.
        "$trial" --version | grep "^$program " ||
            { echo "install.sh: $program does not run on this machine; nothing was installed" >&2; exit 1; }
    done
fi

# put MODE DIRECTORY FILE...
# The variable `as` renames the file. Set it in a subshell, because the sh of macOS keeps it after the call.
put() {
    mode=$1 directory=$2
    shift 2
    mkdir -p "$directory"
    for file in "$@"; do
        # Replace by rename, so that a running program keeps its old file.
        cp "$file" "$directory/.new.$$"
        chmod "$mode" "$directory/.new.$$"
        mv "$directory/.new.$$" "$directory/${as:-$(basename "$file")}"
    done
}

put 644 "$share/man/man1" "$source"/man/*.1
put 644 "$share/man/man7" "$source"/man/*.7
for program in elastickv elastickv-admin; do
    (as=$program put 644 "$share/bash-completion/completions" "$source/completions/$program.bash")
    put 644 "$share/zsh/site-functions" "$source/completions/_$program"
    put 644 "$share/fish/vendor_completions.d" "$source/completions/$program.fish"
done
put 755 "$share/elastickv/runbooks" "$source"/docs/runbooks/*.sh "$source/docs/runbooks/on-node"
put 644 "$share/elastickv/runbooks" "$source"/docs/runbooks/common.sh
put 644 "$share/elastickv/monitoring" "$source"/docs/monitoring/*
# The guides link to each other, so they keep their places.
guides=$share/doc/elastickv
put 644 "$guides" "$source"/README.md "$source"/CHANGELOG.md "$source"/CONTRIBUTING.md "$source"/SECURITY.md "$source"/LICENSE
[ ! -d "$source/third-party" ] || put 644 "$guides/third-party" "$source"/third-party/*
put 644 "$guides/docs" "$source"/docs/*.md
put 644 "$guides/packaging" "$source/packaging/haproxy.cfg"
put 644 "$guides/docs/internals" "$source"/docs/internals/*.md
for part in images internals/adr internals/formats kms operator-guide; do
    put 644 "$guides/docs/$part" "$source/docs/$part"/*
done
for part in proto/proto proto/proto/elastickv/v1; do
    put 644 "$guides/$part" "$source/$part"/*.proto
done
# The guides link to the lists of differences from the original protocols, and to the transcripts.
for part in redis/conformance s3 sqs; do
    put 644 "$guides/tests/suites/$part" "$source/tests/suites/$part"/*.txt
done
put 644 "$guides/tests/transcripts" "$source"/tests/transcripts/*
put 644 "$guides/tests/compatibility" "$source/tests/compatibility/README.md"
[ -L "$guides/docs/monitoring" ] || ln -s ../../../elastickv/monitoring "$guides/docs/monitoring"
put 644 "$guides/docs/runbooks" "$source/docs/runbooks/README.md"
for script in "$source"/docs/runbooks/*.sh on-node; do
    ln -sf "../../../../elastickv/runbooks/${script##*/}" "$guides/docs/runbooks"
done
(as=elastickv.conf put 644 "$root$prefix/lib/sysusers.d" "$source/packaging/sysusers.conf")

unit=$root$prefix/lib/systemd/system
mkdir -p "$unit"
sed -e "s|@bindir@|$prefix/bin|" -e "s|@sysconfdir@|$sysconfdir|" "$source/packaging/elastickv.service" >"$unit/.new.$$"
chmod 644 "$unit/.new.$$"
mv "$unit/.new.$$" "$unit/elastickv.service"
# If an earlier step fails, the old programs stay.
put 755 "$root$prefix/bin" "$binaries/elastickv" "$binaries/elastickv-admin"
echo "installed below $root$prefix; next: elastickv dev, or elastickv-admin cluster init --help"
