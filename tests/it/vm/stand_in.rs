//! How Enterprise Linux differs from Debian, and the Debian that stands in for it. Nothing of it comes from Red Hat.
//!
//! Not imitated: Red Hat's SELinux policy, the other options of its kernels, NetworkManager, and its shim and GRUB.

use std::path::Path;
use std::process::Command;

use anyhow::Context;

use testkit::cluster::MachineNode;
use testkit::cluster::assets::Assets;
use testkit::cluster::debian::Debian;
use testkit::parts::run;
use testkit::this_program;

/// A kind of system.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StandIn {
    /// Built from packages by the guide's `Containerfile`s, with an SELinux policy.
    Packages,
    /// A bootc image, without SELinux.
    Bootc,
}

struct Difference {
    what: &'static str,
    source: &'static str,
    /// The only kind that imitates it.
    only: Option<StandIn>,
    /// Changes the root in the current directory. `$KERNEL` is the lab's kernel, and `$SOURCES` this repository.
    script: &'static str,
    kernel_args: &'static str,
    /// Fields of `[all]` that depend on it.
    fields: &'static str,
    /// Succeeds on a machine that copes with it.
    check: &'static str,
}

const NONE: Difference =
    Difference { what: "", source: "", only: None, script: "", kernel_args: "", fields: "", check: "" };

/// In the order of their scripts.
const DIFFERENCES: [Difference; 9] = [
    Difference {
        what: "the kernel runs /usr/sbin/modprobe, and VLANs are a module",
        source: "CONFIG_MODPROBE_PATH of AlmaLinux's kernels 5.14.0-611 and 6.12.0-124",
        kernel_args: "sysctl.kernel.modprobe=/usr/sbin/modprobe",
        fields: "network.storage = {on = 'boot', vlan = 20, address = '10.80.0.0/22'}",
        check: "test -e /sys/class/net/storage",
        ..NONE
    },
    Difference {
        what: "the system has another name, and its SSH server is sshd.service",
        source: "os-release of CentOS Stream; ssh.fc in fedora-selinux/selinux-policy",
        script: r#"printf 'ID="centos"\nID_LIKE="rhel fedora"\nVERSION_ID="10"\n' >usr/lib/os-release
            find etc/systemd/system -name 'ssh*' -delete
            mv usr/lib/systemd/system/ssh.service usr/lib/systemd/system/sshd.service
            rm -f usr/lib/systemd/system/ssh.socket etc/init.d/ssh etc/rc?.d/*ssh
            ln -s /usr/lib/systemd/system/sshd.service etc/systemd/system/multi-user.target.wants"#,
        ..NONE
    },
    Difference {
        what: "Podman is the usual runtime, so its store is mounted",
        source: "bootc, docs/src/logically-bound-images.md",
        script: "cp usr/bin/true usr/bin/podman",
        check: "mountpoint /var/lib/containers",
        ..NONE
    },
    Difference {
        what: "systemd may not write to a directory without a label, and containers need the label of their store",
        source: "init.te in fedora-selinux/selinux-policy, branch c10s; container.te in containers/container-selinux",
        only: Some(StandIn::Packages),
        check: "! { find /run/bootfabric -name lower -prune -o -context '*:unlabeled_t:*' -print; \
                restorecon -nvR /var/lib/containers; } | grep .",
        ..NONE
    },
    Difference {
        what: "the kernel is beside its modules, and not in /boot",
        source: "bootc, docs/src/bootc-images.md",
        only: Some(StandIn::Bootc),
        script: r#"mkdir -p usr/lib/modules; cp -a "$KERNEL"/lib/modules/* usr/lib/modules
            for name in vmlinuz config; do cp "$KERNEL"/boot/$name-* "$(echo usr/lib/modules/*)/$name"; done"#,
        ..NONE
    },
    Difference {
        what: "the accounts of packages are in /usr/lib",
        source: "bootc, docs/src/building/users-and-groups.md",
        only: Some(StandIn::Bootc),
        script: r#"for file in passwd group; do grep -v ^root: etc/$file >usr/lib/$file; done
            sed -i '/^root:/!d' etc/passwd etc/group
            sed -i -e 's/^passwd:.*/passwd: files altfiles/' \
                -e 's/^group:.*/group: files [SUCCESS=merge] altfiles/' etc/nsswitch.conf
            cc -shared -fPIC -DNAME=altfiles -DDIRECTORY='"/usr/lib"' \
                -o usr/lib/libnss_altfiles.so.2 "$SOURCES/tests/it/network/accounts/source.c""#,
        fields: "users.eve = {uid = 1240, groups = ['video']}\nfiles.'/etc/owned' = {text = '', owner = 'daemon'}",
        check: "id eve | grep '44(video)' && test $(stat -c %u /etc/owned) = 1",
        ..NONE
    },
    Difference {
        what: "bootloader-update.service fails without a boot disk",
        source: "coreos/fedora-coreos-tracker, issue 2139",
        only: Some(StandIn::Bootc),
        script: r"unit=usr/lib/systemd/system/bootloader-update.service
            printf '[Service]\nType=oneshot\nExecStart=/bin/false\n' >$unit
            ln -s /$unit etc/systemd/system/multi-user.target.wants",
        ..NONE
    },
    Difference {
        what: "/home and others are links into an empty /var",
        source: "ostree, docs/adapting-existing.md",
        only: Some(StandIn::Bootc),
        script: "rm -r root home opt srv mnt usr/local var; mkdir var
            for name in home opt srv mnt; do ln -s var/$name $name; done
            ln -s var/roothome root; ln -s ../var/usrlocal usr/local",
        ..NONE
    },
    Difference {
        what: "each file is a hard link to an object, which comes first in the archive",
        source: "bootc, tar/export.rs of the crate ostree-ext",
        only: Some(StandIn::Bootc),
        script: "mkdir -p sysroot/ostree/repo/objects; cp -al usr etc sysroot/ostree/repo/objects",
        ..NONE
    },
];

impl StandIn {
    fn differences(self) -> impl Iterator<Item = &'static Difference> {
        DIFFERENCES.iter().filter(move |difference| difference.only.is_none_or(|only| only == self))
    }

    /// Makes the tar `out` from that of a Debian.
    pub(super) fn make(self, debian: &Path, out: &Path) -> anyhow::Result<()> {
        let root = tempfile::tempdir_in(out.parent().context("no directory")?)?;
        let policy = match self {
            Self::Packages => {
                r#"cp "$SOURCES/docs/examples/containers/bootfabric.cil" tmp
                chroot . semodule --noreload --install /tmp/bootfabric.cil"#
            }
            // The guide's `Containerfile` runs it.
            Self::Bootc => "ln -s /bin/true usr/sbin/semodule",
        };
        let mut script = vec![r#"tar --numeric-owner -xf "$0""#, policy];
        script.extend(self.differences().map(|difference| difference.script));
        script.push(r#"tar --numeric-owner -cf "$1" $(ls | grep -x sysroot) $(ls | grep -vx sysroot)"#);
        let mut make = Command::new("sh");
        make.args(["-ec", &script.join("\n")]).arg(debian).arg(out).current_dir(&root);
        run(make
            .env("KERNEL", Assets::find(Path::new(this_program()))?.kernel()?)
            .env("SOURCES", env!("CARGO_MANIFEST_DIR")));
        Ok(())
    }

    pub(super) fn kernel_args(self) -> String {
        self.differences()
            .flat_map(|difference| difference.kernel_args.split_whitespace())
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Returns lines for `[all]` of the configuration.
    pub(super) fn fields(self) -> String {
        self.differences().flat_map(|difference| [difference.fields, "\n"]).collect()
    }

    /// Checks that a machine copes with each difference.
    pub(super) fn check(self, bench: &Debian, machine: &MachineNode) -> anyhow::Result<()> {
        for Difference { what, source, check, .. } in
            self.differences().filter(|difference| !difference.check.is_empty())
        {
            bench.ssh(machine, check).with_context(|| format!("{what} ({source})"))?;
        }
        Ok(())
    }
}
