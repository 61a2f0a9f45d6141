"""A mock of S3 that has the rules of real buckets."""

import json
import threading
from datetime import datetime, timedelta, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url = urlsplit(self.path)
        self.path, self.query = url.path, dict(parse_qsl(url.query))
        with self.server.lock:
            status, reply = self.server.answer(self)
        reply = reply.encode() if isinstance(reply, str) else reply
        self.send_response(status)
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else reply)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer  # noqa: N815

    def log_message(self, *_):
        pass


class Mock(ThreadingHTTPServer):
    """One bucket, and the services that hand out its access key."""

    def __init__(self, bucket, page_objects=1000):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.lock = f"http://127.0.0.1:{self.server_port}", threading.Lock()
        self.objects, self.root, self.key = {}, f"/{bucket}/", "first"
        self.page_objects = page_objects
        # The services that were asked for the key.
        self.asked = set()
        # Returns the status and the code of an error, or None. An error can have the status 200.
        self.rule = lambda _: None

    def answer(self, request):
        if request.path.startswith("/identity/"):
            return self.identify(request)
        refusal = self.rule(request)
        if f"Credential={self.key}/" not in request.headers["Authorization"]:
            refusal = 403, "InvalidAccessKeyId"
        if refusal:
            return refusal[0], f"<Error><Code>{refusal[1]}</Code></Error>"
        if "list-type" in request.query:
            return 200, self.listing(request.query)
        name = request.path.removeprefix(self.root)
        if request.command == "PUT":
            exists = name in self.objects and "If-None-Match" in request.headers
            self.objects[name] = self.objects[name] if exists else request.body
            return 412 if exists else 200, ""
        found = (self.objects.pop if request.command == "DELETE" else self.objects.get)(name, None)
        return (404, "") if found is None else (200, found)

    def listing(self, query):
        after = query.get("continuation-token", query.get("start-after", ""))
        names = sorted(it for it in self.objects if it.startswith(query["prefix"]) and it > after)
        page = names[: self.page_objects]
        date = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        items = "".join(f"<Contents><Key>{name}</Key>{date}</Contents>" for name in page)
        if page != names:
            items += f"<NextContinuationToken>{page[-1]}</NextContinuationToken>"
        return f"<ListBucketResult>{items}</ListBucketResult>"

    def identify(self, request):
        self.asked.add(request.path.split("/")[2])
        # Clients renew a key that expires this soon.
        end = (datetime.now(timezone.utc) + timedelta(minutes=1)).isoformat()
        fields = {"AccessKeyId": self.key, "SecretAccessKey": "secret", "Expiration": end}
        if request.query.get("WebIdentityToken") == "token":
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
            fields = f"<Credentials>{fields}<SessionToken>s</SessionToken></Credentials>"
            result = "AssumeRoleWithWebIdentityResult"
            return 200, f"<Response><{result}>{fields}</{result}></Response>"
        if request.path.endswith(("/api/token", "/security-credentials/")):
            return 200, "token"
        tokens = {request.headers[it] for it in ("Authorization", "X-aws-ec2-metadata-token")}
        if "token" in tokens or request.path.endswith("/open"):
            return 200, json.dumps({**fields, "Token": "s"})
        return 403, ""
