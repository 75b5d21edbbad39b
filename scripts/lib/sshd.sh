# Runs Debian's SSH server on the machines of machines.sh. Sourced after env.sh.
# shellcheck shell=bash disable=SC2154 # machines.sh sets `work`.

# Sets KONTIKI_SSHD. The package is only unpacked, because installing it would start an SSH server on this machine.
need_sshd() {
    local folder=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/sshd-bookworm
    need_packages libwrap0 openssh-client sudo
    if [ ! -e "$folder/complete" ]; then
        say "unpacking Debian's SSH server"
        rm -rf "$folder"
        download_from_debian bookworm "$(dpkg --print-architecture)" "$folder/apt" openssh-server
        dpkg-deb --fsys-tarfile "$folder"/apt/*.deb | tar -x -C "$folder" --strip-components 3 ./usr/sbin/sshd
        rm -r "$folder/apt"
        touch "$folder/complete"
    fi
    export KONTIKI_SSHD=$folder/sshd
}

# start_sshd MACHINE...: lets anna on the machine `client` log in to these machines, as any user, and makes their host keys known to her.
start_sshd() {
    local name
    as_user client '[ -e .ssh/id_ed25519 ] || { mkdir -m 700 .ssh; ssh-keygen -q -t ed25519 -N "" -f .ssh/id_ed25519; }'
    as_user client 'cat .ssh/id_ed25519.pub' >"$work/authorized_keys"
    for name in "$@"; do
        as_root "$name" install /dev/stdin /usr/sbin/sshd <"$KONTIKI_SSHD"
        as_root "$name" sh -e <<END
id sshd >/dev/null 2>&1 || useradd --system --no-log-init sshd
# sshd refuses accounts whose password is locked.
usermod --password '*' anna
usermod --password '*' root
mkdir /run/sshd
ssh-keygen -q -t ed25519 -N '' -f /run/host-key
printf '%s\n' 'HostKey /run/host-key' 'AuthorizedKeysFile $work/authorized_keys' 'StrictModes no' 'PasswordAuthentication no' \
    'KbdInteractiveAuthentication no' >/run/sshd_config
END
        as_user "$name" 'sudo /usr/sbin/sshd -f /run/sshd_config -E /run/fake/sshd.log'
        as_user client "echo '$name $(as_root "$name" cat /run/host-key.pub)' >>.ssh/known_hosts"
        eventually as_user client "ssh $name true"
    done
}
