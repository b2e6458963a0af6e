"""Runs one of the applications as a process, on a database of its own."""

import os
import socket
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

import psycopg
from countersign.testing import prepare_database

SECRET = "whsec_" + b64encode(bytes(range(224, 256))).decode()
SERVER = urlsplit(os.environ["COUNTERSIGN_TEST_POSTGRES_URL"])
DEADLINE_SECONDS = 120

# The effects have no unique key, so an event that is applied twice leaves two rows.
TABLES = """
    CREATE TABLE orders (id text PRIMARY KEY, total numeric);
    CREATE TABLE bills (id serial PRIMARY KEY, event text);
    CREATE TABLE shipments (id serial PRIMARY KEY, event text);
    GRANT ALL ON ALL TABLES IN SCHEMA public TO PUBLIC;
    GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO PUBLIC;
    CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE USING ERRCODE = TG_ARGV[0]; END $$
"""


@dataclass
class Application:
    port: int
    contracts: Path
    database: Any
    """A superuser's connection, in autocommit mode."""

    def post(self, path: str, body: bytes = b"", headers: Mapping[str, str] | None = None) -> int:
        """Returns the response's status."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_SECONDS)) as connection:
            connection.request("POST", path, body, headers or {})
            return connection.getresponse().status

    def column(self, query: str) -> list[Any]:
        return [row[0] for row in self.database.execute(query)]

    def reset(self) -> None:
        with self.database.transaction():
            self.database.execute("TRUNCATE orders, bills, shipments")
            prepare_database(self.database, self.contracts)

    @contextmanager
    def failing(self, table: str, sqlstate: str, when: str = "IMMEDIATE") -> Iterator[None]:
        """Makes every insert into the table fail, either at once or, if `when` is DEFERRED, in the commit."""
        self.database.execute(
            f"CREATE CONSTRAINT TRIGGER fail AFTER INSERT ON {table} INITIALLY {when}"
            f" FOR EACH ROW EXECUTE FUNCTION fail('{sqlstate}')")
        try:
            yield
        finally:
            self.database.execute(f"DROP TRIGGER fail ON {table}")


@contextmanager
def run(command: Sequence[str]) -> Iterator[Application]:
    """Starts the command in a new project. `{port}` in an argument stands for the port that it must listen on."""
    with TemporaryDirectory() as project, new_database() as (database, name, password):
        # Only the sample contract is used, and not the profile.
        subprocess.run(["countersign", "init"], cwd=project, check=True, capture_output=True)
        Path(project, "countersign.toml").unlink()

        port = free_port()
        environment = os.environ | {
            "PORT": str(port),
            "WEBHOOK_SECRET": SECRET,
            "DATABASE_URL": f"postgres://{name}:{password}@{SERVER.hostname}:{SERVER.port}/{name}",
            "JDBC_URL": f"jdbc:postgresql://{SERVER.hostname}:{SERVER.port}/{name}?user={name}&password={password}",
            "PDO_DSN": f"pgsql:host={SERVER.hostname};port={SERVER.port};dbname={name};user={name};password={password}",
        }
        arguments = [argument.replace("{port}", str(port)) for argument in command]

        with subprocess.Popen(arguments, cwd=project, env=environment) as process:
            try:
                wait_until(lambda: process.poll() is not None or is_listening(port))
                assert process.poll() is None, "the application has exited"
                yield Application(port, Path(project, "messaging/contracts"), database)
            finally:
                process.kill()


@contextmanager
def new_database() -> Iterator[tuple[Any, str, str]]:
    """Yields a superuser's connection, the name of both the database and the application's user, and its password."""
    name = f"frameworks_{token_hex(8)}"
    password = token_hex(16)
    url = SERVER._replace(path=name).geturl()

    with psycopg.connect(SERVER.geturl(), autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8'")
        try:
            migrate = ["countersign", "migrate", "--database", "secret://env/DATABASE_URL"]
            subprocess.run(migrate, env=os.environ | {"DATABASE_URL": url}, check=True)
            admin.execute(
                f"CREATE USER {name} PASSWORD '{password}' IN ROLE countersign_business, countersign_consumer")

            with psycopg.connect(url, autocommit=True) as database:
                database.execute(TABLES)
                yield database, name, password
        finally:
            admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
            admin.execute(f"DROP USER IF EXISTS {name}")


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
