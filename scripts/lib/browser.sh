# What the dashboard's lints, tests and benchmark need: npm packages, a browser and a cluster. Sourced after env.sh, not run.
# shellcheck shell=bash

# Chromium, Node.js and Playwright, which drives the browser. KONTIKI_CHROMIUM may name another browser, and KONTIKI_PLAYWRIGHT
# another folder that has playwright-core in its node_modules.
need_browser() {
    command -v node >/dev/null || need_packages nodejs
    if [ -z "${KONTIKI_CHROMIUM:-}" ]; then
        command -v chromium >/dev/null || need_packages chromium fonts-liberation
        KONTIKI_CHROMIUM=$(command -v chromium)
    fi
    if [ -z "${KONTIKI_PLAYWRIGHT:-}" ]; then
        # A version that still runs on Debian 12's Node.js.
        local version=1.56.1
        KONTIKI_PLAYWRIGHT=${XDG_CACHE_HOME:-$HOME/.cache}/kontiki/playwright-$version
        need_npm_packages "$KONTIKI_PLAYWRIGHT" "playwright-core@$version"
    fi
    export KONTIKI_CHROMIUM KONTIKI_PLAYWRIGHT
}

# Installs npm packages into a folder, unless that has been done: need_npm_packages FOLDER PACKAGE...
need_npm_packages() {
    local folder=$1
    shift
    [ ! -e "$folder/complete" ] || return 0
    need_packages ca-certificates
    command -v npm >/dev/null || need_packages nodejs npm
    say "installing $*"
    mkdir -p "$folder"
    npm install --prefix "$folder" --cafile /etc/ssl/certs/ca-certificates.crt --loglevel error --ignore-scripts \
        --no-audit --no-fund "$@"
    touch "$folder/complete"
}

# Starts a cluster with these flags of `kontiki up`, and removes it when the script ends. The home directory is a temporary one
# from here on, so that neither Kontiki nor the browser touches the user's files.
start_private_cluster() {
    PRIVATE_HOME=$(mktemp -d)
    export HOME=$PRIVATE_HOME KONTIKI_DATA_DIR=$PRIVATE_HOME/cluster
    unset KUBECONFIG XDG_CONFIG_HOME
    trap '"$KONTIKI" down --purge --data-dir "$KONTIKI_DATA_DIR" >/dev/null || true; rm -rf "$PRIVATE_HOME"' EXIT
    "$KONTIKI" up "$@" --port 0 --data-dir "$KONTIKI_DATA_DIR" --detach >/dev/null
    export KUBECONFIG=$KONTIKI_DATA_DIR/kubeconfig
}
