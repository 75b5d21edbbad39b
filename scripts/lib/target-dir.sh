# Lets clones share cargo's target directory. Sourced by env.sh, not run.
# shellcheck shell=bash

# Cargo only compares times. It would take what another clone has built later for a build of this one, and it would build all of a
# new clone again. So each file gets the time that it has in the last clone if it is the same there, and the current time otherwise.
claim_target_dir() {
    local record=$CARGO_TARGET_DIR/last-clone last
    last=$(cat "$record" 2>/dev/null) || true
    [ "$last" != "$ROOT" ] || return 0
    mkdir -p "$CARGO_TARGET_DIR"
    # An empty directory has no builds to tell apart, and new times would make the clone's other target directories build again.
    if [ -z "$(ls -A "$CARGO_TARGET_DIR")" ]; then
        echo "$ROOT" >"$record"
        return
    fi
    (cd "$ROOT" && find_sources -exec touch --no-dereference {} +)
    forget_builds_with_paths_of "$last"
    # Earlier times would hide changes from a target directory of the clone's own.
    [[ ! -r $last/Cargo.toml || -e $ROOT/target ]] || copy_times_from "$last"
    # This build script embeds the commit.
    touch --no-create "$ROOT/crates/bin/kontiki/build.rs"
    echo "$ROOT" >"$record"
}

# Builds that read any other file have its absolute path on record.
find_sources() {
    local folder
    for folder in crates docs proto tests; do
        [ ! -d "$folder" ] || find "$folder" "$@"
    done
}

source_checksums() (
    cd "$1" && find_sources -type f -exec sha256sum --zero {} + | sort --zero-terminated
)

copy_times_from() {
    local path
    comm -z -12 <(source_checksums "$1") <(source_checksums "$ROOT") | cut -z -c 67- |
        (cd "$1" && xargs -0 -r cp --attributes-only --preserve=timestamps --parents --target-directory "$ROOT")
    # A build script that watches a directory notices a missing file by the directory's time.
    (cd "$1" && find_sources -type d -print0) | while IFS= read -r -d '' path; do
        [ ! -d "$ROOT/$path" ] || touch --reference "$1/$path" "$ROOT/$path"
    done
    comm -z -23 <(source_checksums "$1") <(source_checksums "$ROOT") | cut -z -c 67- | while IFS= read -r -d '' path; do
        until [ -e "$ROOT/$path" ]; do path=$(dirname "$path"); done
        touch "$ROOT/$path"
    done
}

# A build keeps a clone's path if it uses CARGO_MANIFEST_DIR or reads a file outside its crate, as clippy always does.
forget_builds_with_paths_of() (
    local file
    [ -n "$1" ] && cd "$CARGO_TARGET_DIR" || return 0
    { grep -lsF -- "$1/" {.,./*}/*/build/kontiki*/*/{fingerprint/dep-*,run/stdout,out/*.d} || true; } | while read -r file; do
        rm -rf "${file%/*/*}/fingerprint"
    done
)
