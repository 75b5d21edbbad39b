#!/usr/bin/env bash
# Switches the test's machines on and off. Their disks are folders or images, and so outlast that.
#
#   power.sh FOLDER prepare            creates the switch and the shared files
#   power.sh FOLDER on NAME NUMBER     prints the id of the machine's first process
#   power.sh FOLDER off NAME PID
set -euo pipefail
# shellcheck source=scripts/lib/env.sh
. "$(dirname "$0")/../../scripts/lib/env.sh"
# shellcheck source=scripts/lib/assertions.sh
. "$ROOT/scripts/lib/assertions.sh"
# shellcheck source=tests/tutorial/machines.sh
. "$ROOT/tests/tutorial/machines.sh"
cd "$ROOT"

work=$1
case $2 in
    prepare) start_switch ;;
    on)
        [ -e "$work/$3.disk" ] || mkdir "$work/$3.disk"
        start_machine "$3" "$4" >>"$work/boot.log" 2>&1
        echo "${init_pids[$3]}"
        ;;
    off)
        init_pids[$3]=$4
        stop_machine "$3"
        ;;
esac
