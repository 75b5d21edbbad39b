# Follows a page of the manual on the machines of scripts/lib/machines.sh. Sourced after that file.
# shellcheck shell=bash disable=SC2154 # machines.sh sets `work` and `init_pids`.

# follow_page PAGE MACHINES [FLAG...]: MACHINES is a list separated by spaces. The first machine runs the commands for which the page
# names no machine. The flags are passed to tests/tutorial/__main__.py.
follow_page() {
    local name flags=()
    for name in $2; do
        flags+=(--machine "$name" "nsenter --target ${init_pids[$name]} --all $work/machine.sh run")
    done
    python3 -B -u "$ROOT/tests/tutorial" "$1" "${flags[@]}" "${@:3}" \
        --replace ADDRESS "$work/release" --replace letsencrypt https://acme.example.com:14000/dir
}
