FROM docker.io/rockylinux/rockylinux:10
COPY bootfabric.cil /tmp/
RUN dnf -y install --setopt=install_weak_deps=False \
        systemd systemd-udev dbus kernel-core kernel-modules linux-firmware microcode_ctl \
        openssh-server selinux-policy-targeted policycoreutils iproute \
    && semodule --noreload --install /tmp/bootfabric.cil \
    && dnf clean all
# Base images mask units that a container does not need.
RUN systemctl unmask systemd-logind.service systemd-remount-fs.service getty.target \
        console-getty.service dev-hugepages.mount sys-fs-fuse-connections.mount
