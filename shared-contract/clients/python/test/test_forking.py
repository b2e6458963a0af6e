"""The workers of a forking server must not inherit the connection of `check_contracts`."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from django.db import connection

from countersign import ContractMismatch, Outbox

from test_countersign import CONTRACTS


@pytest.mark.extended
@pytest.mark.parametrize("setup", ["django", "django-pool", "sqlalchemy"])
def test_a_preloaded_gunicorn_worker_opens_its_own_connection(url: str, setup: str) -> None:
    environment = {**os.environ, "SETUP": setup, "DATABASE_URL": url, "CONTRACTS": os.path.abspath(CONTRACTS)}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        server = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", "--preload", "--no-control-socket", f"--bind=fd://{listener.fileno()}",
             "--pythonpath=test", "preloaded_app"],
            cwd=Path(__file__).parent.parent, env=environment, pass_fds=[listener.fileno()])

    try:
        assert httpx.get(f"http://127.0.0.1:{port}", timeout=90, trust_env=False).text == "worker"
    finally:
        server.terminate()
        server.wait()


def test_the_check_closes_only_a_django_connection_that_it_opened(url: str, tmp_path: Path) -> None:
    connection.ensure_connection()
    own = connection.connection
    Outbox(CONTRACTS).check_contracts(connection)
    assert not own.closed

    connection.close()
    shutil.copy(Path(CONTRACTS, "shop.order.placed.v2.schema.json"), tmp_path / "shop.order.placed.v9.schema.json")
    with pytest.raises(ContractMismatch):
        Outbox(tmp_path).check_contracts(connection)
    assert connection.connection is None
