# Provides Docker Compose and the images for scripts/checks/differential-compose. Sourced after env.sh, not run.
# shellcheck shell=bash

# Sets KONTIKI_DOCKER_COMPOSE to conda-forge's docker-compose, unless it already names one.
need_docker_compose() {
    [ -z "${KONTIKI_DOCKER_COMPOSE:-}" ] || return 0
    local version=5.5.1 folder
    folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/docker-compose-$version
    if [ ! -e "$folder/complete" ]; then
        command -v micromamba >/dev/null || die "install micromamba, or set KONTIKI_DOCKER_COMPOSE to the path of docker-compose"
        say "installing Docker Compose $version"
        rm -rf "$folder"
        micromamba create -q -y -p "$folder" -c conda-forge --no-deps "docker-compose=$version"
        touch "$folder/complete"
    fi
    export KONTIKI_DOCKER_COMPOSE=$folder/bin/docker-compose
}

# Sets KONTIKI_COMPOSE_IMAGES to a folder with busybox.tar, servers.tar and postgres.tar, for `docker import`.
need_compose_images() {
    local folder
    folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/compose-images-$(sha256sum <"${BASH_SOURCE[0]}" | cut -c 1-8)
    if [ ! -e "$folder/complete" ]; then
        # The programs and the libraries that they link. Their packages depend on much more, for their installation.
        local libraries=(libc6 libcap2 libcrypt1 libgcc-s1 libgcrypt20 libgmp10 libgpg-error0 libhogweed6 libidn2-0 liblz4-1 liblzma5
            libnettle8 libsasl2-2 libssl3 libstdc++6 libsystemd0 libunistring2 libzstd1 zlib1g)
        local servers=(dnsmasq-base haproxy memcached nginx python3.11-minimal redis-tools
            libatomic1 libdbus-1-3 libevent-2.1-7 libexpat1 libjansson4 libjemalloc2 liblua5.3-0 liblzf1 libmnl0 libnetfilter-conntrack3
            libnfnetlink0 libnftables1 libnftnl11 libopentracing-c-wrapper0 libopentracing1 libpcre2-8-0 libpython3.11-minimal
            libpython3.11-stdlib libxtables12)
        local postgres=(postgresql-15 postgresql-client-15
            libaudit1 libcap-ng0 libcom-err2 libffi8 libgnutls30 libgssapi-krb5-2 libicu72 libk5crypto3 libkeyutils1 libkrb5-3
            libkrb5support0 libldap-2.5-0 libp11-kit0 libpam0g libpcre2-8-0 libpq5 libreadline8 libselinux1 libtasn1-6 libtinfo6 libxml2 tzdata)
        say "unpacking Debian's packages for the images of the Compose projects"
        rm -rf "$folder"
        download_from_debian bookworm "$(dpkg --print-architecture)" "$folder/apt" \
            busybox-static "${libraries[@]}" "${servers[@]}" "${postgres[@]}"
        pack_compose_image "$folder" busybox
        pack_compose_image "$folder" servers "${libraries[@]}" "${servers[@]}"
        pack_compose_image "$folder" postgres "${libraries[@]}" "${postgres[@]}"
        rm -r "$folder/apt"
        touch "$folder/complete"
    fi
    export KONTIKI_COMPOSE_IMAGES=$folder
}

# pack_compose_image FOLDER NAME PACKAGE...: writes FOLDER/NAME.tar, with BusyBox and these packages from FOLDER/apt.
pack_compose_image() {
    local root=$1/apt/$2 package applet
    mkdir -p "$root"/{etc,root,tmp}
    for package in busybox-static "${@:3}"; do
        dpkg-deb --fsys-tarfile "$1/apt/$package"_*.deb | tar -x -C "$root" --exclude={./usr/share/{doc,locale,man},bitcode,gconv}
    done
    for applet in $("$root/bin/busybox" --list); do
        [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"
    done
    # Debian's redis-server package has only this link, and a service.
    [ ! -e "$root/usr/bin/redis-check-rdb" ] || ln -s redis-check-rdb "$root/usr/bin/redis-server"
    # The packages have no bytecode, so each new container would compile these modules.
    [ ! -e "$root/usr/bin/python3.11" ] || chroot "$root" /usr/bin/python3.11 -c 'import http.server, pathlib, signal'
    chmod 1777 "$root/tmp"
    printf '%s\n' root:x:0:0::/root:/bin/sh app:x:1000:1000::/home/app:/bin/sh nobody:x:65534:65534::/:/bin/false >"$root/etc/passwd"
    printf '%s\n' root:x:0: app:x:1000: extra:x:2000:app nogroup:x:65534: >"$root/etc/group"
    tar -c -f "$1/$2.tar" -C "$root" .
}
