#!/bin/sh
# The program of the project in the histories. A simulated node ends a container at once if it has the argument `--once`, so real
# containers do the same.
case "$*" in
    "migrate --once") sleep 2 ;;
    "task --once") ;;
    *--once) exit 1 ;;
    *) exec httpd -f -p 8000 -h / ;;
esac
