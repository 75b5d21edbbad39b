# Times the steps of a script, and finds the slowest tests of a run. Sourced after env.sh, not run.
# shellcheck shell=bash

step_name='' step_start=0 step_times=()

# Ends the current step, and begins one with this name.
step() {
    end_step
    step_name=$1 step_start=$SECONDS
    say "$1"
}

end_step() {
    [ -z "$step_name" ] || step_times+=("$(minutes $((SECONDS - step_start)))  $step_name")
    step_name=''
}

minutes() {
    printf '%3d:%02d' $(($1 / 60)) $(($1 % 60))
}

print_step_times() {
    end_step
    say "minutes per step"
    printf '%s\n' "${step_times[@]}" "$(minutes $SECONDS)  total"
}

# Prints the twenty slowest tests of a JUnit report of nextest, if it exists.
print_slowest_tests() {
    [ -e "$1" ] || return 0
    say "seconds of the slowest tests"
    sed -n 's/^ *<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9]*\)[^"]*".*/\3 \2 \1/p' "$1" |
        sort -rn | awk 'NR <= 20 { printf "%6d  %s %s\n", $1, $2, $3 }'
}
