"""The outbox demo's webhook receiver: receiver.py PORT RECORD.

It appends a line to the file RECORD for each new event. That file is also its inbox, so it ignores duplicates after a restart too.
"""

import base64
import hmac
import json
import os
import sys
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

KEY = base64.b64decode(os.environ["WEBHOOK_SECRET"])
PORT, RECORD = int(sys.argv[1]), Path(sys.argv[2])

applied = {line.split()[0] for line in RECORD.read_text().splitlines()}
lock = threading.Lock()


def apply_once(body: bytes) -> None:
    event = json.loads(body)
    event_id = event["eventId"]

    with lock:
        if event_id in applied:
            print("ignored a duplicate of", event_id, flush=True)
            return
        with RECORD.open("a") as record:
            record.write(f"{event_id} {event['aggregate']['id']} {event['payload']['id']}\n")
        applied.add(event_id)


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.is_signed(body):
            apply_once(body)
            self.send_response(HTTPStatus.NO_CONTENT)
        else:
            self.send_response(HTTPStatus.UNAUTHORIZED)
        self.end_headers()

    def is_signed(self, body: bytes) -> bool:
        signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
        signature = "v1," + base64.b64encode(hmac.digest(KEY, signed, "sha256")).decode()
        return hmac.compare_digest(signature, self.headers.get("webhook-signature", ""))


ThreadingHTTPServer.request_queue_size = 64  # more than the subscription's concurrency
ThreadingHTTPServer(("127.0.0.1", PORT), Receiver).serve_forever()
