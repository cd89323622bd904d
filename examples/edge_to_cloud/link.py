"""A TCP relay that stands for the network between the edge and the cloud, and that can be cut."""

import select
import socket
import socketserver
import threading
from contextlib import suppress


class Link(socketserver.ThreadingTCPServer):
    """Forwards connections from `address` to `target`. While it is cut, it closes them instead."""

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), _Relay)
        host, port = target.split(":")
        self.target = host, int(port)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.is_up = True
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def cut(self):
        self.is_up = False

    def restore(self):
        self.is_up = True

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _Relay(socketserver.BaseRequestHandler):
    def handle(self):
        with suppress(OSError), socket.create_connection(self.server.target) as cloud:
            peers = {self.request: cloud, cloud: self.request}
            while True:
                for one in select.select(list(peers), [], [])[0]:
                    if not (chunk := one.recv(65_536)) or not self.server.is_up:
                        return
                    peers[one].sendall(chunk)
