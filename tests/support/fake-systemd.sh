#!/usr/bin/env bash
# Stands in for systemctl and journalctl, as ROOT/usr/bin/NAME. It runs the ExecStart of the instances of kontiki@.service, but
# never restarts one by itself. Its state, and the list of its calls, are in ROOT/run/fake.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
state=$root/run/fake
unit=${*: -1}

if [ "${0##*/}" = journalctl ]; then
    exec cat "$state/$unit.log"
fi

is_running() {
    local status
    [ -e "$state/$unit.pid" ] && status=$(cat "/proc/$(<"$state/$unit.pid")/status" 2>/dev/null) || return 1
    # Nobody may reap the process, and its files stay open until its last thread has ended.
    [[ $status != *$'State:\tZ'* || $status != *$'Threads:\t1\n'* ]]
}

stop() {
    if is_running; then
        kill "$(<"$state/$unit.pid")" || true
        while is_running; do sleep 0.05; done
    fi
    rm -f "$state/$unit.pid"
}

start() {
    local instance=${unit#*@} command
    read -ra command < <(sed -n "s/^ExecStart=//p" "$state/loaded" | sed "s/%i/${instance%.service}/g")
    cd /
    env -i "PATH=$PATH" "${command[@]}" </dev/null >"$state/$unit.log" 2>&1 &
    echo $! >"$state/$unit.pid"
}

[ "$1" = show ] || echo "$*" >>"$state/calls"
case $1 in
show)
    if is_running; then
        printf 'ActiveState=active\nMainPID=%s\n' "$(<"$state/$unit.pid")"
    else
        printf 'ActiveState=inactive\nMainPID=0\n'
    fi
    if [ -L "$root/etc/systemd/system/multi-user.target.wants/$unit" ]; then echo UnitFileState=enabled; fi
    ;;
daemon-reload) cat "$root/etc/systemd/system/kontiki@.service" >"$state/loaded" 2>/dev/null || true ;;
enable) ln -s ../kontiki@.service "$root/etc/systemd/system/multi-user.target.wants/$unit" ;;
disable) rm "$root/etc/systemd/system/multi-user.target.wants/$unit" ;;
restart)
    stop
    start
    ;;
stop) stop ;;
reset-failed) ;;
is-system-running) if [ -e "$state/stopping" ]; then echo stopping; else echo running; fi ;;
*)
    echo "unknown command $1" >&2
    exit 1
    ;;
esac
