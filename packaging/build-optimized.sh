#!/bin/sh
#: packaging/build-optimized.sh
#:
#: Build the server with profile-guided optimization. The script builds a server that counts which code runs, puts it
#: under load, and then builds the server again. It needs about 40 minutes on two cores, and `llvm-profdata` in the LLVM
#: version of the compiler (`rustup component add llvm-tools`).
#:
#: LLVM_PROFDATA can name that program. BENCH can name an existing build of the benchmark program.
set -eu
[ $# -eq 0 ] || { sed -n 's/^#: \{0,1\}//p' "$0"; [ "$1" = --help ] || [ "$1" = -h ] || exit 2; exit 0; }
cd "$(dirname "$0")/.."

host=$(rustc -vV | sed -n 's/^host: //p')
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
command -v "$profdata" >/dev/null || {
    echo "build-optimized.sh: $profdata not found. Run \`rustup component add llvm-tools\`, or set LLVM_PROFDATA" >&2
    exit 1
}
mkdir -p "${CARGO_TARGET_DIR:-target}/optimized"
dir=$(cd "${CARGO_TARGET_DIR:-target}/optimized" && pwd)

# build FLAGS... With --target, the flags do not apply to build scripts and macros. Both builds must have the same
# packages, features and profile, because these are part of the function names in the profile.
build() {
    flags=$(printf '\037%s' "$@" | tail -c +2)
    CARGO_ENCODED_RUSTFLAGS=$flags cargo build --locked --release -p elastickv --features pkcs11 \
        --target "$host" --target-dir "$dir"
}

echo "== 1 of 3: building the instrumented server"
build "-Cprofile-generate=$dir/counts"

echo "== 2 of 3: running the workloads"
rm -rf "$dir/counts" "$dir"/*.profdata
export ELASTICKV_BIN="$dir/$host/release/elastickv" LLVM_PROFILE_FILE="$dir/counts/%m.profraw"
if [ -n "${BENCH-}" ]; then "$BENCH" train; else cargo run --locked --release -p elastickv-tests --bin bench -- train; fi
unset ELASTICKV_BIN LLVM_PROFILE_FILE
# The profile has a new name each time, so that Cargo compiles everything again.
profile=$dir/$(date +%s).profdata
"$profdata" merge --output "$profile" "$dir/counts"

echo "== 3 of 3: building the optimized server"
# The last two flags move rarely used code out of the memory pages that hold frequently used code.
build "-Cprofile-use=$profile" -Cllvm-args=-enable-split-machine-functions -Clink-arg=-Wl,-z,keep-text-section-prefix
install "$dir/$host/release/elastickv" "$dir/elastickv"
echo "The optimized server is $dir/elastickv"
