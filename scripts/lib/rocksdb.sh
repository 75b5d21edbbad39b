# Compiles RocksDB once per machine and target, for all of cargo's profiles. Sourced by env.sh.
#
# Left to itself, librocksdb-sys compiles 343 files one by one for each profile, and spends most of that time on the same headers.
# Here the same files, with the same options, are joined into a few large translation units.
# shellcheck shell=bash

ROCKSDB_UNITS=12
# The memory that the compiler may need for one unit.
ROCKSDB_UNIT_KIB=$((2200 * 1024))

# What librocksdb-sys passes on Linux with the feature lz4. Compare them with its build.rs when you update it.
ROCKSDB_FLAGS=(-std=c++20 -O2 -fPIC -ffunction-sections -fdata-sections -w -include cstdint
    -DNDEBUG=1 -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
    -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)

# need_rocksdb PREFIX: makes cargo link the library that PREFIXg++ compiles, such as aarch64-linux-gnu-g++. Does nothing if
# ROCKSDB_LIB_DIR already names a library.
need_rocksdb() {
    [ -z "${ROCKSDB_LIB_DIR:-}" ] || return 0
    local prefix=$1 folder
    folder=$(rocksdb_folder "$prefix")
    if [ ! -e "$folder/librocksdb.a" ]; then
        local metadata
        say "downloading crates"
        metadata=$(cd "$ROOT" && cargo metadata --locked --format-version 1 --filter-platform host-tuple)
        mkdir -p "$folder"
        (
            flock 9
            [ -e "$folder/librocksdb.a" ] || compile_rocksdb "$prefix" "$folder" \
                "$(crate_folder librocksdb-sys <<<"$metadata")" "$(crate_folder lz4-sys <<<"$metadata")"
        ) 9>"$folder/lock"
    fi
    export ROCKSDB_LIB_DIR=$folder ROCKSDB_STATIC=1
}

# The library's folder. Its name changes with the crate's version, the compiler and the options.
rocksdb_folder() {
    local prefix=$1 version key
    version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' "$ROOT/Cargo.lock")
    key=$(echo "$("${prefix}g++" -dumpfullversion) $ROCKSDB_UNITS ${ROCKSDB_FLAGS[*]}" | sha256sum | cut -c 1-8)
    echo "${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/rocksdb-$version-$("${prefix}g++" -dumpmachine)-$key"
}

# The folder of a crate's sources, from the output of `cargo metadata` on the standard input.
crate_folder() {
    sed -n "s|.*\"manifest_path\":\"\([^\"]*/$1-[0-9][^/\"]*\)/Cargo.toml\".*|\1|p"
}

# compile_rocksdb PREFIX FOLDER ROCKSDB-CRATE LZ4-CRATE. After an interruption, it continues with the units that are missing.
compile_rocksdb() {
    local prefix=$1 folder=$2 crate=$3 lz4=$4 jobs memory
    [ -e "$crate/rocksdb_lib_sources.txt" ] || die "cargo did not name the sources of librocksdb-sys"
    jobs=${CARGO_BUILD_JOBS:-$(nproc)}
    memory=$(awk '$1 == "MemAvailable:" { print $2 }' /proc/meminfo)
    ((jobs * ROCKSDB_UNIT_KIB <= memory)) || jobs=$((memory / ROCKSDB_UNIT_KIB))
    ((jobs > 0)) || jobs=1

    say "compiling RocksDB, $jobs of $ROCKSDB_UNITS parts at a time (only once on this machine)"
    mkdir -p "$folder/units"
    # Neighbours in the list share most of their headers. The crate has a build_version.cc of its own.
    sed -e '/^\s*$/d' -e 's|^util/build_version.cc$|build_version.cc|' -e 's|.*|#include "&"|' \
        "$crate/rocksdb_lib_sources.txt" >"$folder/units/all"
    split --number "l/$ROCKSDB_UNITS" --numeric-suffixes=1 --additional-suffix .cc "$folder/units/all" "$folder/units/"
    # shellcheck disable=SC2016 # The inner shell expands these.
    printf '%s\0' "$folder"/units/*.cc | xargs -0 -P "$jobs" -I '{}' sh -c '
        [ -e "$0.o" ] || { "$@" -c "$0" -o "$0.new" && mv "$0.new" "$0.o"; } && echo done' '{}' \
        "${prefix}g++" "${ROCKSDB_FLAGS[@]}" -I "$crate" -I "$crate/rocksdb" -I "$crate/rocksdb/include" \
        -I "$crate/rocksdb/third-party/gtest-1.8.1/fused-src" -I "$lz4/liblz4/lib" | count_parts "$ROCKSDB_UNITS" ||
        die "RocksDB did not compile; the compiler's messages are above"
    "${prefix}ar" crsD "$folder/units/librocksdb.a" "$folder"/units/*.o
    mv "$folder/units/librocksdb.a" "$folder/"
    rm -r "$folder/units"
}

# Reports each line of the standard input as one more finished part of the total.
count_parts() {
    local count=0 start=$SECONDS
    while read -r _; do
        printf '   RocksDB: %d of %d parts after %d s\n' $((++count)) "$1" $((SECONDS - start))
    done
}
