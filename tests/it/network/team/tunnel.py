"""Carries the packets of tun0 in UDP to the host at the first argument, and back, as a VPN does."""

import fcntl
import os
import select
import socket
import struct
import sys

TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
PORT = 1194

tun = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN | IFF_NO_PI))
outer = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
outer.bind(("", PORT))
print("ready", flush=True)
while True:
    for end in select.select([tun, outer], [], [])[0]:
        if end == tun:
            outer.sendto(os.read(tun, 65536), (sys.argv[1], PORT))
        else:
            os.write(tun, outer.recv(65536))
