#!/usr/bin/env bash
# Gives the Python package `testbed` access to the functions of machines.sh.
#
#   control.sh prepare FOLDER               creates the switch and the shared files
#   control.sh on FOLDER NAME NUMBER        boots a machine with a disk, and prints the PID of the machine's first process
#   control.sh off FOLDER NAME PID          cuts a machine's power; the disk keeps its files
#   control.sh connect LINK PID NETWORK     connects the network namespace of a process directly to the caller's
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../env.sh"
# shellcheck source=scripts/lib/machines.sh
. "$ROOT/scripts/lib/machines.sh"

case $1 in
    prepare)
        work=$2
        start_switch
        ;;
    on)
        work=$2
        [ -e "$work/$3.disk" ] || mkdir "$work/$3.disk"
        start_machine "$3" "$4" >>"$work/boot.log" 2>&1
        echo "${init_pids[$3]}"
        ;;
    off)
        work=$2
        init_pids[$3]=$4
        stop_machine "$3"
        ;;
    connect) connect_directly "${@:2}" ;;
    *) die "unknown command \"$1\": expected prepare, on, off or connect" ;;
esac
