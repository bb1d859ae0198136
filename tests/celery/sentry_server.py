"""A server on loopback that accepts what Sentry's SDK sends, so that applications can use its real transport."""

import contextlib
import gzip
import io
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class SentryServer(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Envelopes)
        self.dsn = f"http://key@127.0.0.1:{self.server_port}/1"
        self.received = []

    def items(self, kind):
        """The payloads of one type so far, such as "event", "transaction" or "check_in"."""
        return [json.loads(payload) for its_kind, payload in list(self.received) if its_kind == kind]

    def errors(self):
        """For each event, the class of its exception, or else its message."""
        return [
            event["exception"]["values"][-1]["type"]
            if event.get("exception")
            else event.get("message") or event["logentry"].get("formatted") or event["logentry"]["message"]
            for event in self.items("event")
        ]

    def traced_tasks(self):
        """The names of the tasks whose runs were reported: as transactions by version 2 of the SDK, as spans by 3."""
        runs = [(one["transaction"], one["contexts"]["trace"].get("op")) for one in self.items("transaction")]
        spans = [span for batch in self.items("span") for span in batch["items"]]
        runs += [(span["name"], span["attributes"].get("sentry.op", {}).get("value")) for span in spans]
        return {name for name, operation in runs if operation in ("queue.task.celery", "queue.process")}


class _Envelopes(BaseHTTPRequestHandler):
    def do_POST(self):
        length = int(self.headers["Content-Length"])
        if len(body := self.rfile.read(length)) < length:
            return  # the sender was killed
        envelope = io.BytesIO(gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body)
        envelope.readline()
        while line := envelope.readline():
            item = json.loads(line)
            self.server.received.append((item["type"], envelope.read(item["length"])))
            envelope.readline()
        with contextlib.suppress(ConnectionError):
            self.send_response(200)
            self.end_headers()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def sentry_server():
    with SentryServer() as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
