#!/bin/sh
#: build-optimized.sh
#:
#: Build a faster server with profile-guided optimization, and write both programs to target/optimized.
#:
#: The script builds a server that counts which code runs, puts it under load, and then builds the server again. This
#: takes about an hour on two cores. It needs `llvm-profdata` for the LLVM version of the compiler:
#: `rustup component add llvm-tools`. The workloads need 2 GiB in /dev/shm, and a target directory on a disk.
#:
#: Environment (paths must be absolute):
#:   LLVM_PROFDATA  the path of `llvm-profdata`, if it does not come from rustup
#:   BENCH          the path of an existing build of the benchmark program
#:   RUSTFLAGS      additional compiler flags; the server does not get the flags from Cargo's configuration files
set -eu
unset CDPATH CARGO_BUILD_TARGET
usage() { sed -n 's/^#: \{0,1\}//p' "$0"; }
case ${1-} in
'') ;;
-h | --help) usage; exit 0 ;;
*) usage >&2; exit 2 ;;
esac
cd "$(dirname "$0")/.."

host=$(rustc -vV | sed -n 's/^host: //p')
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
command -v "$profdata" >/dev/null || {
    echo "build-optimized.sh: $profdata not found. Run \`rustup component add llvm-tools\`, or set LLVM_PROFDATA" >&2
    exit 1
}
[ -z "${BENCH-}" ] || [ -x "$BENCH" ] || { echo "build-optimized.sh: BENCH=$BENCH is not a program" >&2; exit 1; }
mkdir -p "${CARGO_TARGET_DIR:-target}/optimized"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
export CARGO_TARGET_DIR="$target"
dir=$target/optimized

# build FLAGS...
#
# With --target, the flags do not apply to build scripts and macros. Both builds must have the same packages, features
# and Cargo settings, because these are part of the function names in the profile.
build() {
    # shellcheck disable=SC2086 # Cargo also splits RUSTFLAGS into words.
    flags=$(printf '\037%s' ${RUSTFLAGS-} "$@" | tail -c +2)
    CARGO_ENCODED_RUSTFLAGS=$flags cargo build --locked --release -p elastickv --features pkcs11 \
        --target "$host" --target-dir "$dir"
}

echo "== 1 of 4: building elastickv-admin and the benchmark program"
cargo build --locked --release -p elastickv-admin --features pkcs11
[ -n "${BENCH-}" ] || cargo build --locked --release -p bench

echo "== 2 of 4: building the instrumented server"
build "-Cprofile-generate=$dir/counts" --cfg=instrumented

echo "== 3 of 4: running the workloads"
rm -rf "$dir/counts" "$dir"/*.profdata
# The results of the workloads are discarded, because the instrumented server is slow.
ELASTICKV_BIN=$dir/$host/release/elastickv ELASTICKV_ADMIN_BIN=$target/release/elastickv-admin \
    LLVM_PROFILE_FILE=$dir/counts/%m.profraw "${BENCH:-$target/release/bench}" train >/dev/null
# Cargo may not notice a changed profile, so each profile gets a new name.
profile=$dir/$(date +%s).profdata
"$profdata" merge --output "$profile" "$dir/counts"

echo "== 4 of 4: building the optimized server"
# The last two flags move rarely used code out of the memory pages that hold frequently used code.
build "-Cprofile-use=$profile" -Cllvm-args=-enable-split-machine-functions -Clink-arg=-Wl,-z,keep-text-section-prefix
install "$dir/$host/release/elastickv" "$target/release/elastickv-admin" "$dir"
echo "Done. To install the programs, run: '$PWD/install.sh' --binaries '$dir'"
