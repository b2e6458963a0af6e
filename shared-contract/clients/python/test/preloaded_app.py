"""An application that checks its contracts before gunicorn forks. It responds with its database session's name."""

import os
from collections.abc import Callable

import django
import psycopg
import sqlalchemy
from django.conf import settings
from django.db import connection
from sqlalchemy.orm import Session

from countersign import Outbox

SETUP = os.environ["SETUP"]
URL = os.environ["DATABASE_URL"]
outbox = Outbox(os.environ["CONTRACTS"])

# libpq reads this variable when it connects, so a session's name shows which process opened it.
os.environ["PGAPPNAME"] = "master"
os.register_at_fork(after_in_child=lambda: os.environ.update(PGAPPNAME="worker"))

if SETUP == "sqlalchemy":
    engine = sqlalchemy.create_engine(sqlalchemy.make_url(URL).set(drivername="postgresql+psycopg"))
    outbox.check_contracts(Session(engine))
    engine.dispose()
else:
    options = psycopg.conninfo.conninfo_to_dict(URL)
    has_pool = SETUP == "django-pool"
    settings.configure(DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": options.pop("dbname"),
        "CONN_MAX_AGE": 0 if has_pool else 600,
        "OPTIONS": {**options, "pool": has_pool},
    }})
    django.setup()

    outbox.check_contracts(connection)
    if has_pool:
        connection.close_pool()


def application(_: object, start_response: Callable[..., object]) -> list[bytes]:
    database = engine.raw_connection() if SETUP == "sqlalchemy" else connection
    with database.cursor() as cursor:
        cursor.execute("SHOW application_name")
        start_response("200 OK", [])
        return [cursor.fetchone()[0].encode()]
