# Profile-guided optimization: runs a build that counts its branches, so that the compiler can optimize the next build for the paths that
# a control plane takes. Sourced by scripts/release, not run.
# shellcheck shell=bash

# Sets PROFDATA to the program that merges profiles. It must be of the same LLVM as the compiler.
need_profdata() {
    PROFDATA=$(dirname "$("${RUSTC:-rustc}" --print target-libdir)")/bin/llvm-profdata
    [ -x "$PROFDATA" ] || rustup component add llvm-tools ||
        die "Rust's llvm-profdata is missing; install the component llvm-tools, or pass --no-pgo"
}

# with_rustflag FLAG COMMAND...: runs a command in which cargo passes one more flag to the compiler. Unlike RUSTFLAGS, this variable
# can hold a path with spaces.
with_rustflag() {
    local target_flags=CARGO_TARGET_${MACHINE^^}_UNKNOWN_LINUX_GNU_RUSTFLAGS flags IFS=' '
    read -ra flags <<<"${RUSTFLAGS-${!target_flags}}"
    flags+=("$1")
    IFS=$'\x1f'
    CARGO_ENCODED_RUSTFLAGS="${flags[*]}" "${@:2}"
}

# train BINARY COUNTS PROFILE: runs a binary that writes its counts to the folder COUNTS, and merges these into the file PROFILE.
train() {
    rm -rf "$2"
    "$ROOT/scripts/training-load" "$1" || die "the training run has failed, so there is no profile; see the messages above"
    # Functions that have never run are left out. Otherwise the compiler would take the nodes' code for cold, and only make it small.
    "$PROFDATA" merge --sparse --output "$3" "$2"
}
