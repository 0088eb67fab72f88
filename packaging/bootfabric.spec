# Packs the files that build.sh has installed below the macro `tree`. It also defines the other macros.

# The program is static and stripped, and the pages are compressed: rpmbuild changes nothing.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: bootfabric
Version: %{own_version}
Release: 1
Summary: %{own_summary}
# The second is that of iPXE.
License: (Apache-2.0 OR MIT) AND GPL-2.0-only
Packager: %{maintainer}
AutoReqProv: no
Recommends: kmod, squashfs-tools-ng, xz

%description
%(cat '%{packaging}/description.txt')

%install
cp -a '%{tree}/.' '%{buildroot}'

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi
if [ -e /usr/local/bin/bootfabric ]; then
    echo "Warning: /usr/local/bin/bootfabric and its service hide those of this package." >&2
    echo "To remove them, see /usr/share/doc/bootfabric/docs/01-getting-started/02-install.md." >&2
fi
# An upgrade. If the handover fails, the node goes on with its old program.
if [ "$1" -gt 1 ]; then
    if [ -d /run/systemd/system ] && systemctl --quiet is-active bootfabric-up.service; then
        echo "Handing the running node over. This waits for its downloads, 30 minutes at most."
        systemctl reload bootfabric-up.service ||
            echo "Warning: the node is not upgraded: see 'journalctl -u bootfabric-up'." >&2
    else
        timeout --foreground 35m /usr/bin/bootfabric node upgrade --if-replaced ||
            echo "Warning: the node is not upgraded: run 'bootfabric node upgrade', or 'bootfabric up' if it has ended." >&2
    fi
fi

%preun
if [ "$1" = 0 ] && command -v systemctl >/dev/null; then
    systemctl --no-reload disable bootfabric-up.service || :
    if [ -d /run/systemd/system ]; then
        systemctl stop bootfabric-up.service || :
    fi
fi

%postun
if [ "$1" = 0 ]; then
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload || :
    fi
    if [ -d /var/lib/bootfabric ]; then
        echo "The keys and the store stay in /var/lib/bootfabric."
    fi
fi

%files
%config(noreplace) /etc/default/bootfabric
/usr/bin/bootfabric
/usr/lib/bootfabric
/usr/lib/systemd/system/bootfabric-up.service
/usr/lib/systemd/system-preset/80-bootfabric.preset
/usr/share/bash-completion/completions/bootfabric
/usr/share/fish/vendor_completions.d/bootfabric.fish
/usr/share/zsh/site-functions/_bootfabric
/usr/share/man/man1/*
/usr/share/doc/bootfabric
