"""Stands in for a model with an API like OpenAI's: it wants two tools, and then answers."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer


def wants(tool: str, **arguments: str) -> dict:
    function = {"name": tool, "arguments": json.dumps(arguments)}
    return {"role": "assistant", "tool_calls": [{"id": tool, "type": "function", "function": function}]}


ANSWERS = [
    wants("days_until", day="2030-05-01"),
    wants("ask_person", question="Is May too late?"),
    {"role": "assistant", "content": "We meet in May."},
]


class Parrot(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        messages = json.loads(self.rfile.read(int(self.headers["content-length"])))["messages"]
        answer = ANSWERS[sum(message["role"] == "assistant" for message in messages)]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"choices": [{"message": answer}]}).encode())


HTTPServer(("127.0.0.1", 8400), Parrot).serve_forever()
