# Follows a page of the manual on the machines of scripts/lib/machines.sh. Sourced after that file.
# shellcheck shell=bash disable=SC2154 # machines.sh sets `work` and `init_pids`.

# shellcheck source=scripts/lib/sshd.sh
. "$ROOT/scripts/lib/sshd.sh"

# prepare_laptop MACHINE...: gives the machine `client` the program, and access to these machines by SSH. Also sets $inbox_url to a
# webhook, whose notifications are written to $work/inbox.log.
prepare_laptop() {
    as_user client "sudo sh install.sh $work/release" >/dev/null
    start_sshd "$@"
    python3 -B -u "$ROOT/tests/tutorial/inbox.py" "$NET.1" >"$work/inbox.log" &
    eventually_prints http:// cat "$work/inbox.log"
    inbox_url=$(head -n 1 "$work/inbox.log")
}

# follow_page PAGE MACHINES [FLAG...]: MACHINES is a list separated by spaces. The first machine runs the commands for which the page
# names no machine. The flags are passed to tests/tutorial/__main__.py.
follow_page() {
    local name flags=()
    for name in $2; do
        flags+=(--machine "$name" "nsenter --target ${init_pids[$name]} --all $work/machine.sh run")
    done
    python3 -B -u "$ROOT/tests/tutorial" "$1" "${flags[@]}" "${@:3}" \
        --replace ADDRESS "$work/release" --replace ntfy+https://ntfy.sh/TOPIC "$inbox_url" \
        --replace ops@example.com "ops@example.com --set certificate-issuer=https://acme.example.com:14000/dir"
}
