# Packages the files that scripts/release has staged. The scriptlets do what those in deb/ do.
%global _binary_payload w6.gzdio
%global _build_id_links none
%global _buildhost localhost
%global __os_install_post %{nil}
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: kontiki
Version: @VERSION@
Release: 1
Summary: @SUMMARY@
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= @GLIBC@, nftables
Recommends: btrfs-progs
Recommends: ca-certificates

%description
One binary runs a highly available cluster on a laptop or on many machines.
The package starts nothing: run "kontiki start" or "kontiki install".
Nodes run pods with Docker Engine or with the built-in containerd.

%install
cp -a "%{files_dir}/usr" "%{buildroot}/"

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    for unit in kontiki-snapshot.timer kontiki@agent kontiki@gateway kontiki@server; do
        systemctl disable --now --quiet "$unit" || true
    done
    systemctl stop --quiet 'kontiki-traffic-*.scope' || true
    # The built-in containerd stops too. Its containers stay, like Docker's.
    for dir in /run/kontiki/containerd/*; do
        pid=$(cat "$dir/containerd.pid" 2>/dev/null) || continue
        if grep -qsF "$dir/config.toml" "/proc/$pid/cmdline"; then
            kill "$pid" || true
        fi
    done
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%files
/usr/bin/kontiki
/usr/lib/systemd/system/kontiki*
/usr/share/bash-completion/completions/kontiki
/usr/share/fish/vendor_completions.d/kontiki.fish
/usr/share/zsh/site-functions/_kontiki
/usr/share/doc/kontiki
