"""Runs nginx and HAProxy with the files of `deploy/`, in a network namespace of a test.

Only paths and users differ from the shipped files.
"""

from __future__ import annotations

import re
import ssl
import subprocess
from http.client import HTTPSConnection
from pathlib import Path

DEPLOY = Path(__file__).parents[3] / "deploy"
ADDRESS = "10.0.0.9"
# nginx creates all these folders, at paths that its build has chosen.
TEMPORARY_FOLDERS = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]


class Proxies:
    """The machine of the load balancer. `folder` has what an operator brings there."""

    def __init__(self, root: Path, haproxy: str, nginx: str) -> None:
        self.root, self.folder = root, root / "root"
        self.haproxy_file = self.folder / "deploy/haproxy.cfg"
        self.nginx_file = self.folder / "deploy/nginx.conf"
        self._haproxy, self._nginx = haproxy, nginx
        for name in ["etc/haproxy", "etc/nginx", "root/deploy", "run", "var/lib/haproxy"]:
            (root / name).mkdir(parents=True)

        text = (DEPLOY / "haproxy.cfg").read_text().replace("/dev/log", "stderr")
        self.haproxy_file.write_text(text.replace("/var/lib", f"{root}/var/lib"))

        text = (DEPLOY / "nginx.conf").read_text().replace("/var/log/nginx", "/run")
        text = re.sub(r" (?=/etc|/run)", f" {root}", text)
        folders = "".join(f"{name}_temp_path {root}/{name};" for name in TEMPORARY_FOLDERS)
        self.nginx_file.write_text(text.replace("\nhttp {", "\nhttp {" + folders))

        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop"
        new += f" -addext subjectAltName=IP:{ADDRESS} -keyout privkey.pem -out fullchain.pem"
        subprocess.run(new.split(), cwd=self.folder, check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.folder / "fullchain.pem")

    def use_one_user(self) -> None:
        """A user namespace has only root."""
        for file in [self.haproxy_file, self.nginx_file]:
            text = re.sub(r"(?m)^( *(?:user|group)) [\w-]+", r"\1 root", file.read_text())
            file.write_text(text)

    def run(self, commands: str) -> None:
        """Run commands of the manual. A new process of HAProxy ends the old one gracefully."""
        systemctl = f"""
        systemctl() {{
            shift
            for unit; do "start_$unit"; done
        }}
        start_haproxy() {{
            pid={self.root}/run/haproxy.pid
            {self._haproxy} -D -f /etc/haproxy/haproxy.cfg -p $pid -sf $(cat $pid 2>/dev/null)
        }}
        start_nginx() {{ {self._nginx} -c /etc/nginx/nginx.conf; }}
        """
        script = (systemctl + commands).replace(" /etc/", f" {self.root}/etc/")
        subprocess.run(["sh", "-ec", script], cwd=self.folder, check=True)

    def connection(self, timeout: float) -> HTTPSConnection:
        return HTTPSConnection(ADDRESS, timeout=timeout, context=self.tls)
