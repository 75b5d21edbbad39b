# The archive of the built-in container runtime: containerd, its shim, ctr, runc and libseccomp. Sourced after env.sh.
# shellcheck shell=bash

# Ends a binary that has the archive appended; crates/node/containerd/src/archive.rs describes the format.
RUNTIME_MAGIC=kontiki-runtime1

# Prints "NAME-VERSION-BUILD SHA256" of conda-forge's runc and libseccomp for an architecture, or nothing if none are pinned.
# Debian 12's runc has no idmapped mounts, and later ones need a newer C library than a release may.
runtime_pins() {
    case $1 in
        amd64)
            echo runc-1.4.1-hc050d84_0 6966bf948a415cb97c4858720245dfe7083d9ecbd3a5260671bb65f92c891250
            echo libseccomp-2.6.0-hb03c661_0 5702c323cc6e1b9327f4f2aad32269301a4189944cdc847ee3ac9d6f96694d24
            ;;
    esac
}

# runc_source ARCH: prints where runc comes from. Debian's runs everything but pods with user namespaces.
runc_source() {
    if [ -n "$(runtime_pins "$1")" ] && command -v micromamba >/dev/null; then echo conda_forge; else echo debian; fi
}

# Sets KONTIKI_RUNTIME_BUNDLE to the archive, which a binary without an appended one uses, and KONTIKI_CONTAINERD to a folder with its
# programs.
need_runtime_bundle() {
    local folder
    folder=$(runtime_folder "$(dpkg --print-architecture)") || exit
    export KONTIKI_RUNTIME_BUNDLE=$folder/runtime.tar.zst KONTIKI_CONTAINERD=$folder/files/bin
}

# runtime_folder ARCH: prints the cached folder of the archive, and builds it first if this file has changed.
runtime_folder() {
    local folder
    folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/runtime-$1-$(runc_source "$1")-$(sha256sum <"${BASH_SOURCE[0]}" | cut -c 1-8)
    [ -e "$folder/complete" ] || with_runtime_lock build_runtime "$1" "$folder" || return
    echo "$folder"
}

# release_runtime_folder ARCH: the same with the licences of the Go modules added. Tests do without them, because they take more than
# a hundred downloads.
release_runtime_folder() {
    local folder
    folder=$(runtime_folder "$1") || return
    [ -e "$folder/release/complete" ] || with_runtime_lock build_release_runtime "$1" "$folder" || return
    echo "$folder/release"
}

# with_runtime_lock FUNCTION ARGUMENT...
with_runtime_lock() {
    local cache=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki
    mkdir -p "$cache"
    # A shell of its own, because `set -e` has no effect in a command whose status is tested.
    # shellcheck disable=SC2016 # That shell expands them.
    flock "$cache/runtime.lock" bash -euo pipefail -O inherit_errexit -c \
        '. "$1/env.sh"; . "$1/portable.sh"; . "$1/runtime.sh"; "${@:2}"' runtime-bundle "$ROOT/scripts/lib" "$@" >&2
}

# build_runtime ARCH FOLDER
build_runtime() {
    local arch=$1 folder=$2 work=$2/work files=$2/files program needs library_path
    [ ! -e "$folder/complete" ] || return 0
    need_packages binutils ca-certificates jq unzip zstd
    say "building the archive of containerd and runc for $arch"
    umask 022
    rm -rf "$folder"
    mkdir -p "$work" "$files"/{bin,lib,licenses}
    add_containerd "$arch" "$work" "$files" >"$work/components"
    "add_runc_of_$(runc_source "$arch")" "$arch" "$work" "$files" >>"$work/components"
    for program in $(cd "$files" && find bin lib -type f); do
        needs=$(unportable_needs "$files/$program" | sed -E '/ lib(seccomp|resolv|pthread)\.so\.[0-9]$/d')
        [ -z "$needs" ] || die "${program##*/} needs more than glibc $OLDEST_GLIBC: $needs"
    done

    # runc starts a copy of itself that has no path, so it cannot find libseccomp by $ORIGIN. Whoever unpacks it overwrites this long
    # search path with the real one.
    library_path=$(LC_ALL=C readelf --dynamic "$files/bin/runc" | sed -n 's/.*(RPATH).*\[\(.*\)\]$/\1/p')
    [ "$(runc_source "$arch")" = debian ] || [ ${#library_path} -ge 255 ] || die "runc has no long RPATH that could be overwritten"
    (cd "$files" && find bin lib -type f -exec sha256sum {} + | sort -k 2) |
        jq --raw-input --null-input --slurpfile components "$work/components" --arg architecture "$arch" --arg path "$library_path" \
            '{$architecture, $components, files: ([inputs | {(.[66:]): .[:64]}] | add), libraryPathPlaceholder: $path}' >"$files/manifest.json"
    pack_runtime "$folder"

    if [ -n "$library_path" ]; then
        [ $((${#files} + 4)) -le ${#library_path} ] || die "the path $files is too long for runc's RPATH"
        OLD=$library_path NEW=$files/lib perl -0777 -pi -e 's/\Q$ENV{OLD}\E/pack("a" . length($ENV{OLD}), $ENV{NEW})/ge' "$files/bin/runc"
    fi
    rm -r "$work"
    touch "$folder/complete"
}

# pack_runtime FOLDER: packs FOLDER/files into FOLDER/runtime.tar.zst.
pack_runtime() {
    chmod -R u=rwX,go=rX "$1/files"
    # The manifest comes first, so that `kontiki version` does not have to decompress the rest.
    tar -C "$1/files" --create --sort=name --mtime=@1 --owner=0 --group=0 --numeric-owner manifest.json licenses lib bin |
        zstd --quiet -15 -T0 >"$1/runtime.tar.zst"
}

# build_release_runtime ARCH FOLDER: starts from the archive in FOLDER, so that a release has the programs that were tested.
build_release_runtime() {
    local arch=$1 folder=$2/release work=$2/release/work licenses=$2/release/files/licenses suite=bookworm sources
    [ ! -e "$folder/complete" ] || return 0
    say "adding the licences of the Go modules in containerd and runc for $arch"
    umask 022
    rm -rf "$folder"
    mkdir -p "$folder/files"
    tar -C "$folder/files" --zstd -xf "$2/runtime.tar.zst"

    mapfile -t sources < <(cut -d ' ' -f 1 "$licenses/containerd/linked-debian-packages")
    [ ${#sources[@]} -gt 0 ] || die "Debian's containerd does not name the packages that it was built with"
    download_go_packages sid "$arch" "$work/containerd" "${sources[@]}"
    add_module_licenses "$work/containerd" "$licenses/containerd" "${sources[@]}"

    if [ "$(runc_source "$arch")" = debian ]; then
        mapfile -t sources < <(cut -d ' ' -f 1 "$licenses/runc/linked-debian-packages")
        [ ${#sources[@]} -gt 0 ] || die "Debian's runc does not name the packages that it was built with"
    else
        # conda-forge's package has the licences of the other modules. Go's own licence comes with containerd's.
        suite=sid sources=()
    fi
    # Both Debian and conda-forge leave out these two. Compare with `go version -m runc` after changing runc.
    sources+=(golang-github-seccomp-libseccomp-golang golang-golang-x-net)
    download_go_packages "$suite" "$arch" "$work/runc" "${sources[@]}"
    add_module_licenses "$work/runc" "$licenses/runc" "${sources[@]}"

    pack_runtime "$folder"
    rm -r "$work"
    touch "$folder/complete"
}

# linked_debian_packages DEB: prints "SOURCE (= VERSION)" of each source package whose code is linked into a package's programs.
linked_debian_packages() {
    # shellcheck disable=SC2016 # dpkg-deb expands them.
    dpkg-deb --show --showformat '${Built-Using}, ${Static-Built-Using}\n' "$1" | sed 's/, /\n/g' | sed '/^$/d'
}

# download_go_packages SUITE ARCH FOLDER SOURCE...: downloads the library packages of source packages, and for Go itself its small
# metapackage. They have the suite's current versions, because sid does not keep all that a program was built with.
download_go_packages() {
    local names
    names=$(printf '%s\n' "${@:4}" | sed 's/[.+]/[&]/g' | paste -s -d '|')
    download_from_debian "$1" "$2" "$3" "?and(?source-package(\"^($names)\$\"),?name(\"-dev\$|^golang-1[.][0-9]+\$\"))"
}

# add_module_licenses DEBS LICENSES SOURCE...: copies the copyright and NOTICE files of the packages in the folder DEBS into
# LICENSES/modules/SOURCE_VERSION, and the common licences that they refer to into LICENSES. Fails if a source package has none.
add_module_licenses() {
    local deb module source missing=() common
    for deb in "$1"/*.deb; do
        # shellcheck disable=SC2016 # dpkg-deb expands them.
        module=$2/modules/$(dpkg-deb --show --showformat '${source:Package}_${source:Upstream-Version}' "$deb")
        mkdir -p "$module" "$deb.doc"
        dpkg-deb --fsys-tarfile "$deb" | tar -x -C "$deb.doc" ./usr/share/doc
        find "$deb.doc" -type f \( -name copyright -o -iname 'notice*' \) -exec cp -t "$module" {} \;
        find "$module" -name '*.gz' -exec gunzip --force {} +
    done
    for source in "${@:3}"; do
        compgen -G "$2/modules/${source}_*/copyright" >/dev/null || missing+=("$source")
    done
    [ ${#missing[@]} -eq 0 ] ||
        die "Debian has no copyright file for ${missing[*]}; delete ~/.cache/kontiki/runtime-* to get its latest programs"
    for common in /usr/share/common-licenses/*; do
        ! grep -rqE "common-licenses/${common##*/}([^-.0-9]|\.?\$|\.[^0-9])" "$2" || cp "$common" "$2/"
    done
}

# add_containerd ARCH WORK FILES: adds Debian sid's programs, and prints their entry of the manifest. No version is pinned, because sid
# only keeps its latest.
add_containerd() {
    local apt=$2/apt unpacked=$2/containerd version
    mkdir -p "$3/licenses/containerd"
    download_from_debian sid "$1" "$apt" containerd >&2
    version=$(dpkg-deb --field "$apt"/containerd_*.deb Version)
    [[ $version = 2.* ]] || die "Debian sid has containerd $version, but Kontiki writes the config of version 2"
    dpkg-deb -x "$apt"/containerd_*.deb "$unpacked"
    install -m 755 -t "$3/bin" "$unpacked"/usr/bin/{containerd,containerd-shim-runc-v2,ctr}
    cp "$unpacked"/usr/share/doc/containerd/{copyright,NOTICE} /usr/share/common-licenses/Apache-2.0 "$3/licenses/containerd/"
    linked_debian_packages "$apt"/containerd_*.deb >"$3/licenses/containerd/linked-debian-packages"
    runtime_component containerd "${version%%[+~-]*}" Apache-2.0 "Debian containerd_${version}_$1.deb" "$apt"/containerd_*.deb
}

# add_runc_of_conda_forge ARCH WORK FILES: adds runc and its libseccomp, and prints their entries of the manifest.
add_runc_of_conda_forge() {
    local package sha256
    while read -r package sha256; do
        add_conda_package "$@" "$package" "$sha256"
    done < <(runtime_pins "$1")
    install -m 755 "$2/runc/bin/runc" "$3/bin/"
    install -m 644 "$2/libseccomp/lib/libseccomp.so.2" "$3/lib/"
}

# add_runc_of_debian ARCH WORK FILES: the same for Debian 12's runc, which uses a node's own libseccomp.
add_runc_of_debian() {
    local version
    [ -z "$(runtime_pins "$1")" ] ||
        echo "warning: without micromamba, the built-in runtime gets Debian's runc, which may refuse pods with user namespaces" >&2
    if [ "$1" = "$(dpkg --print-architecture)" ]; then
        # The machine's sources also have the security updates since Debian's last point release.
        [ "$(id -u)" != 0 ] || apt-get update -qq >&2
        (cd "$2" && apt-get download -qq -o APT::Sandbox::User=root "runc:$1" >&2)
    else
        download_from_debian bookworm "$1" "$2/bookworm" runc >&2
        mv "$2"/bookworm/runc_*.deb "$2/"
    fi
    version=$(dpkg-deb --field "$2"/runc_*.deb Version)
    dpkg-deb -x "$2"/runc_*.deb "$2/runc"
    install -m 755 "$2/runc/usr/sbin/runc" "$3/bin/"
    install -D -m 644 "$2/runc/usr/share/doc/runc/copyright" "$3/licenses/runc/copyright"
    linked_debian_packages "$2"/runc_*.deb >"$3/licenses/runc/linked-debian-packages"
    runtime_component runc "${version%%[+~-]*}" Apache-2.0 "Debian runc_${version}_$1.deb" "$2"/runc_*.deb
}

# add_conda_package ARCH WORK FILES PACKAGE SHA256: unpacks a package into WORK/NAME, adds its licences, and prints its entry.
add_conda_package() {
    local name=${4%%-*} file=$2/$4.conda platform=linux-64 part version license
    [ "$1" = amd64 ] || platform=linux-aarch64
    version=${4#*-}
    CONDA_PKGS_DIRS=$2/packages micromamba create --quiet --yes --download-only --no-deps --prefix "$2/unused" --platform "$platform" \
        --channel conda-forge "$name=${version/-/=}" >&2 </dev/null
    cp "$(find "$2/packages" -name "$4.conda")" "$file"
    sha256sum --check --status <<<"$5  $file" || die "$4.conda does not have the pinned checksum"
    mkdir "$2/$name"
    for part in pkg info; do
        unzip -p "$file" "$part-$4.tar.zst" | tar -C "$2/$name" --zstd --no-same-owner -x
    done
    (cd "$2/$name/info/licenses" && find . -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) \
        -exec install -D -m 644 {} "$3/licenses/$name/{}" \;)
    read -r version license < <(jq --raw-output '"\(.version) \(.license)"' "$2/$name/info/index.json")
    runtime_component "$name" "$version" "$license" "conda-forge $platform/$4.conda" "$file"
}

# runtime_component NAME VERSION LICENSE PACKAGE FILE
runtime_component() {
    jq --null-input --arg name "$1" --arg version "$2" --arg license "$3" --arg package "$4" --arg sha256 "$(sha256sum <"$5" | cut -c 1-64)" \
        '$ARGS.named'
}

# append_runtime BINARY ARCHIVE: strip a binary before this, because stripping drops the archive.
append_runtime() {
    ! tail -c ${#RUNTIME_MAGIC} "$1" | cmp -s - <(printf %s "$RUNTIME_MAGIC") || die "$1 already carries a runtime"
    { cat "$2" && printf '%s%016x%s' "$(sha256sum <"$2" | cut -c 1-64)" "$(stat -L -c %s "$2")" "$RUNTIME_MAGIC"; } >>"$1"
}
