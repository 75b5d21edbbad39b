# Puts the programs of scripts/up on the user's PATH. Sourced, not run.
# shellcheck shell=bash

# put_on_path PROGRAM SEARCH-PATH: links the program into the first usual folder that is on that path and writable, or into the one
# that KONTIKI_BIN_DIR names. Fails if the path still leads elsewhere. It never replaces or hides another program of that name,
# which a service may be running.
put_on_path() {
    local program=$1 search=$2 name=${1##*/} found folder folders=("$HOME/.local/bin" "$HOME/bin" "$HOME/.cargo/bin")
    if found=$(PATH=$search type -P "$name"); then
        [ ! "$found" -ef "$program" ] || return 0
        echo "Your PATH has another $name, $found, which stays as it is."
        return 1
    fi
    [ "$(id -u)" != 0 ] || folders=(/usr/local/bin "${folders[@]}")
    [ -z "${KONTIKI_BIN_DIR:-}" ] || folders=("$KONTIKI_BIN_DIR")
    for folder in "${folders[@]}"; do
        [[ :$search: != *:$folder:* ]] || ! link_program "$program" "$folder" || return 0
    done
    # Debian's ~/.profile adds ~/.local/bin to the PATH at the next login.
    link_program "$program" "${KONTIKI_BIN_DIR:-$HOME/.local/bin}"
    return 1
}

link_program() {
    local link=$2/${1##*/}
    [ ! "$link" -ef "$1" ] || return 0
    [ ! -e "$link" ] && mkdir -p "$2" 2>/dev/null && ln -sf "$1" "$link" 2>/dev/null && echo "Linked $link to $1."
}
