# Becomes root, receives Kontiki's binary, and runs `kontiki install remote`. The variable `script` holds the text of this file.
# The client (ssh.rs) only writes to standard input after it has been asked to, so no command here can read too much.
# shellcheck shell=sh disable=SC2154
set -eu
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH

say() {
    echo "kontiki-install: $*"
}

refuse() {
    say refused "$@"
    exit 1
}

has_digest() {
    [ "$(sha256sum <"$1")" = "$digest  -" ]
}

[ "$(uname -s)" = Linux ] || refuse "Kontiki runs on Linux, but this machine runs $(uname -s)."
[ -d /run/systemd/system ] || refuse "systemd does not manage this machine. See \`kontiki help reference/installation\`."

if [ "$(id -u)" != 0 ]; then
    command -v sudo >/dev/null || refuse "$(id -un) is not root, and sudo is not installed. Log in as root."
    if sudo -n true 2>/dev/null; then
        exec sudo -n sh -c "$script"
    fi
    # Try the password first, because after a wrong one sudo would read the following input as further attempts.
    say password
    IFS= read -r password
    printf '%s\n' "$password" | sudo -S -k -p '' true ||
        refuse "sudo has refused $(id -un). Check the password, and that this user may use sudo."
    say password
    exec sudo -S -k -p '' sh -c "$script"
fi

say architecture "$(uname -m)"
read -r digest size
for program in /usr/local/bin/kontiki /usr/bin/kontiki; do
    if [ -x "$program" ] && has_digest "$program"; then
        exec "$program" install remote
    fi
done

# The copy is not in /tmp, which may forbid running programs.
program=$(mktemp /usr/local/bin/.kontiki.XXXXXX)
trap 'rm -f "$program"' EXIT
trap 'exit 1' HUP INT PIPE TERM
say send
head -c "$size" >"$program"
has_digest "$program" || refuse "the program was damaged on its way to this machine. Run this command again."
chmod 700 "$program"
"$program" --version >/dev/null || refuse "the program does not run on this machine. It needs glibc 2.34 or newer."
"$program" install remote
