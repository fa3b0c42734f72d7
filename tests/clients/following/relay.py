"""A TCP relay on the loopback address that can cut its connections at any byte."""

import contextlib
import socket
import threading


class Relay:
    """Passes the connections to `port` on to `target_port`."""

    def __init__(self, target_port: int) -> None:
        self.target_port = target_port
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        # For each open connection, the bytes that the target may still send; None stands for no limit.
        self.allowances: dict[socket.socket, int | None] = {}
        threading.Thread(target=self.accept, daemon=True).start()

    def cut_after(self, byte_count: int) -> None:
        """Each open connection ends when the target has sent this many more bytes on it."""
        for target in list(self.allowances):
            self.allowances[target] = byte_count

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                target = socket.create_connection(("127.0.0.1", self.target_port))
                self.allowances[target] = None
                for ends in ((client, target), (target, client)):
                    threading.Thread(target=self.forward, args=ends, daemon=True).start()

    def forward(self, sender: socket.socket, receiver: socket.socket) -> None:
        with contextlib.suppress(OSError):
            receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := sender.recv(1 << 16):
                allowance = self.allowances.get(sender)
                receiver.sendall(data[:allowance])
                if allowance is not None:
                    if allowance <= len(data):
                        break
                    self.allowances[sender] = allowance - len(data)
        self.allowances.pop(sender, None)
        for end in (sender, receiver):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
