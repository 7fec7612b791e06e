"""Runs nginx for the benchmarks, with all its files in one directory and logging disabled."""

from __future__ import annotations

import subprocess
from pathlib import Path

CONFIG = """
daemon off;
worker_processes auto;
error_log stderr emerg;
pid {directory}/nginx.pid;
events {{ worker_connections 16384; }}
http {{
    access_log off;
    keepalive_requests 1000000000;
    client_body_temp_path {directory}/body;
    proxy_temp_path {directory}/proxy;
    fastcgi_temp_path {directory}/fastcgi;
    uwsgi_temp_path {directory}/uwsgi;
    scgi_temp_path {directory}/scgi;
    {servers}
}}
"""


def start(directory: Path, servers: str) -> subprocess.Popen[bytes]:
    """Starts nginx with `servers` inserted into its `http` block."""
    directory.chmod(0o777)  # the workers may run as another user
    config = directory / "nginx.conf"
    config.write_text(CONFIG.format(directory=directory, servers=servers), encoding="utf-8")
    return subprocess.Popen(["nginx", "-p", str(directory), "-c", str(config)])
