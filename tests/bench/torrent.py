"""One libtorrent session of the swarm benchmark.

    torrent.py TORRENT FILE SECONDS ADDRESS [PEER...]

Without peers it writes TORRENT for FILE, and seeds. With peers it prints "ready", waits for a line of input, downloads
FILE within SECONDS, and prints "done". It serves others until its input ends.
"""

import sys
import time
from pathlib import Path

import libtorrent

PORT = 6881
PIECE = 1 << 20


def write_torrent(torrent: Path, file: Path) -> None:
    files = libtorrent.file_storage()
    libtorrent.add_files(files, str(file))
    # Version 1 alone hashes each byte once.
    maker = libtorrent.create_torrent(files, PIECE, libtorrent.create_torrent.v1_only)
    libtorrent.set_piece_hashes(maker, str(file.parent))
    torrent.write_bytes(libtorrent.bencode(maker.generate()))


def start_session(address: str) -> libtorrent.session:
    settings = libtorrent.high_performance_seed()
    settings["listen_interfaces"] = f"{address}:{PORT}"
    for service in ("dht", "lsd", "upnp", "natpmp", "incoming_utp", "outgoing_utp"):
        settings[f"enable_{service}"] = False
    settings["in_enc_policy"] = settings["out_enc_policy"] = int(libtorrent.enc_policy.disabled)
    return libtorrent.session(settings)


def wait_for(state: str, handle: libtorrent.torrent_handle, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while str(handle.status().state) != state:
        if time.monotonic() > deadline:
            sys.exit(f"the torrent is {handle.status().state}, not {state}")
        time.sleep(0.02)


def main() -> None:
    torrent, file, seconds = Path(sys.argv[1]), Path(sys.argv[2]), float(sys.argv[3])
    address, *peers = sys.argv[4:]
    if not peers:
        write_torrent(torrent, file)
    session = start_session(address)
    parameters = libtorrent.add_torrent_params()
    parameters.ti = libtorrent.torrent_info(str(torrent))
    parameters.save_path = str(file.parent)
    parameters.flags = 0 if peers else libtorrent.torrent_flags.seed_mode
    handle = session.add_torrent(parameters)
    wait_for("downloading" if peers else "seeding", handle, seconds)
    print("ready", flush=True)
    if peers:
        sys.stdin.readline()
        for peer in peers:
            handle.connect_peer((peer, PORT))
        wait_for("seeding", handle, seconds)
        print("done", flush=True)
    sys.stdin.read()


main()
