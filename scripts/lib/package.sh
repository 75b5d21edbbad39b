# Makes the release files of a binary. Sourced by scripts/release, which sets ARCH, MACHINE, VERSION, RUNTIME, WORK and OUT, and
# has put the stripped binary at $WORK/usr/bin/kontiki.
# shellcheck shell=bash disable=SC2153

SUMMARY="Container orchestrator that speaks the Kubernetes API"

# Lays out what the archive and the packages install below /usr.
stage_files() {
    local usr=$WORK/usr
    mkdir -p "$usr"/lib/systemd/system "$usr"/share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
    cp -r "$ROOT"/cluster-configs/kontiki* "$usr/lib/systemd/system/"
    run_kontiki completion bash >"$usr/share/bash-completion/completions/kontiki"
    run_kontiki completion zsh >"$usr/share/zsh/site-functions/_kontiki"
    run_kontiki completion fish >"$usr/share/fish/vendor_completions.d/kontiki.fish"
    install -D -m 644 -t "$usr/share/doc/kontiki" "$ROOT"/{README.md,CHANGELOG.md,LICENSE}
    install -D -m 644 -t "$usr/share/doc/kontiki/examples" "$ROOT"/cluster-configs/*.toml "$ROOT/crates/bin/kontiki/samples/app.yaml"
    cp -r "$ROOT/proto" "$usr/share/doc/kontiki/"
    { third_party_licenses; runtime_licenses; } | gzip -n >"$usr/share/doc/kontiki/THIRD-PARTY-LICENSES.gz"
    install -m 644 "$RUNTIME/files/manifest.json" "$usr/share/doc/kontiki/runtime-manifest.json"
    chmod -R u=rwX,go=rX "$usr"
}

run_kontiki() {
    "${EMULATOR[@]}" "$WORK/usr/bin/kontiki" "$@"
}

# The licence files of the crates in the binary, and of the C and C++ libraries that they carry.
third_party_licenses() {
    local target=$MACHINE-unknown-linux-gnu folders crate license folder
    folders=$(cargo metadata --locked --format-version 1 --filter-platform "$target" | grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
    cargo tree --locked -p kontiki --target "$target" --edges normal,no-proc-macro --prefix none --format '{p}|{l}' |
        sed -n 's/ (\*)$//; s/^\([^ ]*\) v\([^ |]*\)|/\1-\2 /p' | sort -u | while read -r crate license; do
        printf '\n======== %s: %s\n\n' "$crate" "$license"
        folder=$(grep -F -m 1 "/$crate/Cargo.toml" <<<"$folders")
        find "${folder%/*}" -maxdepth 3 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) -print0 |
            sort -z | xargs -0 -r cat
    done
}

# The licence files of the built-in runtime, each under its path, which names its Go module.
runtime_licenses() {
    local name title
    jq --raw-output '.components[] | "\(.name) \(.name)-\(.version): \(.license), from \(.package)"' "$RUNTIME/files/manifest.json" |
        while read -r name title; do
            printf '\n======== %s\n\n' "$title"
            (cd "$RUNTIME/files/licenses" && find "$name" -type f -print0 | sort -z | xargs -0 tail --verbose --lines +1)
        done
}

# Copies the staged files into a package's root, with units that name the package's binary.
copy_for_package() {
    mkdir -p "$1"
    cp -al "$WORK/usr" "$1/"
    find "$1/usr/lib/systemd" -type f -exec sed -i 's|/usr/local/bin/kontiki|/usr/bin/kontiki|g' {} +
}

# tar, with an output that depends only on the files' names, modes and contents.
stable_tar() {
    tar --create --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner "$@"
}

# Prints a template of packaging/ with its @NAMES@ filled in.
fill_template() {
    sed -e "s/@VERSION@/${VERSION/-/\~}/; s/@ARCH@/$ARCH/; s/@GLIBC@/$OLDEST_GLIBC/; s/@SUMMARY@/$SUMMARY/" \
        -e "s/@SIZE@/$(du -sk --apparent-size "$WORK/usr" | cut -f 1)/" "$ROOT/packaging/$1"
}

make_tar() {
    local name=kontiki-$VERSION-linux-$ARCH
    stable_tar -C "$WORK" --transform "s|^usr|$name|" usr | gzip -n >"$WORK/out/$name.tar.gz"
}

make_deb() {
    local root=$WORK/deb
    copy_for_package "$root"
    # Debian's zsh looks there.
    mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
    mv "$root"/usr/share/doc/kontiki/{LICENSE,copyright}
    install -D -m 755 -t "$root/DEBIAN" "$ROOT"/packaging/deb/{postinst,prerm,postrm}
    fill_template deb/control >"$root/DEBIAN/control"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
    dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$WORK/out/kontiki_${VERSION}_$ARCH.deb" >/dev/null
}

make_rpm() {
    local top=$WORK/rpm
    copy_for_package "$top/files"
    fill_template kontiki.spec >"$top/kontiki.spec"
    rpmbuild --quiet -bb --target "$MACHINE-linux" --define "_topdir $top" --define "_dbpath $top/db" --define "_tmppath $top" \
        --define "files_dir $top/files" "$top/kontiki.spec" >/dev/null
    mv "$top/RPMS/$MACHINE"/*.rpm "$WORK/out/kontiki-$VERSION-1.$MACHINE.rpm"
}

# debian_folder NAME PACKAGE...: prints a cached folder with the files of these packages of Debian 12 for ARCH.
debian_folder() {
    local folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/$1-bookworm-$ARCH package
    if [ ! -e "$folder/complete" ]; then
        rm -rf "$folder"
        download_from_debian bookworm "$ARCH" "$folder/apt" "${@:2}" >&2
        for package in "$folder"/apt/*.deb; do
            dpkg-deb -x "$package" "$folder"
            dpkg-deb --show "$package"
        done >"$folder/packages.txt"
        rm -r "$folder/apt"
        touch "$folder/complete"
    fi
    echo "$folder"
}

# Prints a folder with nft, the libraries that it needs beyond the C library, and their licences.
nft_folder() {
    debian_folder nft nftables libnftables1 libnftnl11 libmnl0 libxtables12 libjansson4 libgmp10 libedit2 libbsd0 libmd0 libtinfo6
}

# copy_licences FOLDER ROOT PACKAGE: copies the licences in a folder of `debian_folder` to an image, and lists its packages in the
# documentation of PACKAGE.
copy_licences() {
    local licence
    install -D -m 644 -t "$2/usr/share/doc/$3" "$1/packages.txt"
    for licence in "$1"/usr/share/doc/*/copyright; do
        install -D -m 644 "$licence" "$2${licence#"$1"}"
    done
}

# copy_libraries PROGRAM FOLDER [PACKAGES]: copies all libraries that a program needs, from unpacked packages or the compiler's.
copy_libraries() {
    local library found
    for library in $(needed_libraries "$1" | grep -v '^ld-linux'); do
        [ ! -e "$2/$library" ] || continue
        found=$([ -z "${3:-}" ] || find "$3" -name "$library" -print -quit)
        install -D "${found:-$("${PREFIX}gcc" -print-file-name="$library")}" "$2/$library"
        copy_libraries "$2/$library" "${@:2}"
    done
}

# stage_image_programs ROOT BINARY: puts the binary and nft into an image's root. The image is also that of nodes in containers, so
# /kontiki and /nft are laid out as crates/tools/local/src/containers/image.rs expects.
stage_image_programs() {
    local root=$1 binary=$2 loader nft
    nft=$(nft_folder)
    mkdir -p "$root"/{kontiki,root,usr/bin}
    mkdir -m 1777 "$root/tmp"
    ln "$binary" "$root/usr/bin/kontiki"
    ln -s ../usr/bin/kontiki "$root/kontiki/kontiki"
    loader=$(LC_ALL=C readelf --program-headers "$binary" | sed -n 's/.*program interpreter: \(.*\)\]$/\1/p')
    install -D "$("${PREFIX}gcc" -print-file-name="${loader##*/}")" "$root$loader"
    copy_libraries "$binary" "$root/lib/$MACHINE-linux-gnu"
    install -D "$nft/usr/sbin/nft" "$root/nft/nft"
    ln "$root$loader" "$root/nft/ld.so"
    ln "$root/lib/$MACHINE-linux-gnu/libc.so.6" "$root/nft/"
    copy_libraries "$root/nft/nft" "$root/nft" "$nft"
    copy_licences "$nft" "$root" nftables
}

# stage_ssh ROOT: adds the SSH client for `kontiki install cluster`, and the shell through which ssh reaches a jump host.
stage_ssh() {
    local root=$1 packages
    packages=$(debian_folder ssh openssh-client dash libssl3 zlib1g libselinux1 libpcre2-8-0 libgssapi-krb5-2 libkrb5-3 libk5crypto3 \
        libkrb5support0 libcom-err2 libkeyutils1)
    install "$packages/usr/bin/ssh" "$root/usr/bin/"
    install -D "$packages/bin/dash" "$root/bin/sh"
    copy_libraries "$root/usr/bin/ssh" "$root/lib/$MACHINE-linux-gnu" "$packages"
    copy_licences "$packages" "$root" openssh-client
}

# An archive as `docker save` writes it, with one layer: the binary, nft, ssh, their libraries, and the public CAs.
make_image() {
    local root=$WORK/layer image=$WORK/image layer config
    need_packages ca-certificates
    mkdir -p "$image" "$root"/{etc/ssl/certs,usr/share/doc/kontiki,var/lib/kontiki}
    stage_image_programs "$root" "$WORK/usr/bin/kontiki"
    stage_ssh "$root"
    cp "$WORK"/usr/share/doc/kontiki/*LICENSE* "$root/usr/share/doc/kontiki/"
    # Containers of Debian may leave it out.
    [ ! -e /usr/share/doc/libc6/copyright ] || install -D -m 644 -t "$root/usr/share/doc/libc6" /usr/share/doc/libc6/copyright
    # Not the machine's bundle, which may hold private CAs.
    awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
    echo 'root:x:0:0:root:/root:/sbin/nologin' >"$root/etc/passwd"
    echo 'root:x:0:' >"$root/etc/group"
    (cd "$root" && stable_tar -- *) >"$image/layer.tar"

    layer=$(sha256sum <"$image/layer.tar" | cut -d ' ' -f 1)
    cat >"$image/config" <<END
{"architecture": "$ARCH", "os": "linux", "created": "$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)",
 "config": {"Entrypoint": ["/usr/bin/kontiki"], "Cmd": ["--help"], "Env": ["PATH=/usr/bin", "HOME=/root", "KONTIKI_IMAGE=1"],
  "Labels": {"org.opencontainers.image.title": "Kontiki", "org.opencontainers.image.version": "$VERSION",
   "org.opencontainers.image.description": "$SUMMARY"}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]}}
END
    config=$(sha256sum <"$image/config" | cut -d ' ' -f 1).json
    mv "$image/config" "$image/$config"
    echo "[{\"Config\": \"$config\", \"RepoTags\": [\"kontiki:$VERSION\"], \"Layers\": [\"layer.tar\"]}]" >"$image/manifest.json"
    stable_tar -C "$image" manifest.json "$config" layer.tar | gzip -n >"$WORK/out/kontiki-$VERSION-image-$ARCH.tar.gz"
}

# Lists all files of this version in the folder, so also those of an earlier run for the other architecture.
write_checksums() {
    (
        cd "$OUT" || exit
        shopt -s nullglob
        sha256sum install.sh "kontiki-$VERSION"-{linux-*.tar.gz,image-*.tar.gz,1.*.rpm} "kontiki_${VERSION}"_*.deb >SHA256SUMS
    )
}
