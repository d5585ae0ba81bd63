"""The fence-peer and unfence-peer handler on a node. It passes the request to fencing.py, and exits with the answer.

usage: fencehandler.py SOCKET fence|unfence
"""

import socket
import sys

UNDECIDED = 1


def main() -> int:
    path, action = sys.argv[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.connect(path)
        connection.send(f"{socket.gethostname()} {action}".encode())
        return int(connection.recv(16) or UNDECIDED)


if __name__ == "__main__":
    sys.exit(main())
