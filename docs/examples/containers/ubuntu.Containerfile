FROM docker.io/library/ubuntu:24.04
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get -y install --no-install-recommends \
        systemd-sysv udev dbus iproute2 kmod openssh-server linux-image-generic linux-firmware \
    && rm -r /var/lib/apt/lists
