"""Appends that a framework would not commit with their row raise or warn."""

import gc
import unittest
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.db import connection, connections, transaction
from django.http import HttpRequest, HttpResponse
from django.test import Client, TestCase, override_settings
from django.urls import path
from sqlalchemy import create_engine, exc, text
from sqlalchemy.orm import Session

from countersign import TransactionWarning

from frameworks import EVENT_TOTALS, FRAMEWORKS, DjangoOrder, Order, outbox, sqlalchemy_url

Query = Callable[..., list[Any]]
pytestmark = pytest.mark.filterwarnings("error::countersign.TransactionWarning")


def append(handle: Any) -> str:
    return outbox.append(handle, "shop.order.placed", "a", None, {"total": 1}, version=2)


def committed(query: Query) -> tuple[list[Any], list[Any]]:
    return query("SELECT total FROM orders"), query(EVENT_TOTALS)


@pytest.fixture(params=[name for name in FRAMEWORKS if name.startswith("sqlalchemy")])
def framework(request: pytest.FixtureRequest, url: str, query: Query) -> Iterator[Any]:
    with FRAMEWORKS[request.param](url) as framework:
        yield framework


def save_and_refresh(framework: Any, handle: Any) -> None:
    framework.write(handle, "a", 1)
    framework.wait(handle.commit())
    framework.wait(handle.execute(text("SELECT * FROM orders")))


@pytest.mark.filterwarnings("ignore::countersign.TransactionWarning")
def test_sqlalchemy_fails_the_close_that_discards_an_event_after_its_row(framework: Any, query: Query) -> None:
    with pytest.raises(exc.InvalidRequestError, match="never stored"), framework.connect(framework.engine) as handle:
        save_and_refresh(framework, handle)
        framework.append(handle, "a", 1)

    assert committed(query) == ([1], [])
    assert query("SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND backend_xid NOTNULL") == []
    assert framework.engine.pool.checkedout() == 0


def test_sqlalchemy_accepts_closing_an_event_and_its_later_row_together(framework: Any, query: Query) -> None:
    with framework.connect(framework.engine) as handle:
        framework.wait(handle.execute(text("SELECT 1")))
        framework.append(handle, "a", 1)
        framework.wait(handle.execute(text("INSERT INTO orders VALUES ('a', 1)")))
    assert committed(query) == ([], [])


def test_sqlalchemy_accepts_closing_after_the_event_was_rolled_back(framework: Any, query: Query) -> None:
    with framework.connect(framework.engine) as handle:
        framework.wait(handle.execute(text("SAVEPOINT attempt")))
        framework.append(handle, "a", 1)
        framework.wait(handle.execute(text("ROLLBACK TO attempt")))

    with framework.connect(framework.engine) as handle:
        framework.wait(handle.execute(text("SELECT 1")))
        framework.append(handle, "a", 1)
        with pytest.raises(exc.DBAPIError):
            framework.wait(handle.execute(text("SELECT 1 / 0")))
    assert committed(query) == ([], [])


@pytest.mark.parametrize("ending, events", [("commit", [1]), ("rollback", [])])
def test_sqlalchemy_accepts_an_explicit_ending(framework: Any, query: Query, ending: str, events: list[int]) -> None:
    with framework.connect(framework.engine) as handle:
        save_and_refresh(framework, handle)
        framework.append(handle, "a", 1)
        framework.wait(getattr(handle, ending)())
    assert committed(query) == ([1], events)


def test_sqlalchemy_accepts_closing_a_row_and_its_event_together(framework: Any, query: Query) -> None:
    with framework.connect(framework.engine) as handle:
        framework.write(handle, "a", 1)
        framework.append(handle, "a", 1)
    assert committed(query) == ([], [])


@pytest.fixture
def engines(url: str, query: Query) -> Iterator[list[Any]]:
    engines = [create_engine(sqlalchemy_url(url, "psycopg")) for _ in range(2)]
    yield engines
    for engine in engines:
        engine.dispose()


def test_sqlalchemy_warns_of_a_session_that_is_never_closed(engines: list[Any]) -> None:
    def request() -> None:
        session = Session(engines[0])
        session.execute(text("SELECT 1"))
        append(session)
        del session
        gc.collect()

    with pytest.warns(TransactionWarning, match="never stored"):
        request()


def test_sqlalchemy_rejects_a_session_that_wrote_on_another_bind(engines: list[Any], query: Query) -> None:
    with Session(engines[0], binds={Order: engines[1]}) as session:
        session.add(Order(id="a", total=1))
        with pytest.raises(exc.InvalidRequestError, match="another connection"):
            append(session)
        with pytest.raises(exc.PendingRollbackError):
            session.commit()
    assert committed(query) == ([], [])

    with Session(engines[0], binds={Order: engines[1]}) as session, session.begin():
        session.add(Order(id="a", total=1))
        session.flush()
        append(session.connection(bind_arguments={"mapper": Order}))
    assert committed(query) == ([1], [1])


def test_sqlalchemy_warns_only_if_several_binds_have_written(engines: list[Any]) -> None:
    with Session(engines[0], binds={Order: engines[1]}) as session:
        session.execute(text("INSERT INTO orders VALUES ('a', 1)"))
        session.get(Order, "b")
        append(session)
        session.add(Order(id="b", total=1))
        with pytest.warns(TransactionWarning, match="several connections"):
            append(session)


def view(request: HttpRequest) -> HttpResponse:
    DjangoOrder.objects.create(id="a", total=1)
    return HttpResponse(append(connection.connection if "driver" in request.GET else connection))


urlpatterns = [path("plain", view), path("atomic", transaction.atomic(view))]


def in_django_test_case(body: Callable[[], None]) -> None:
    class Case(TestCase):
        def runTest(self) -> None:
            body()

    result = unittest.TestResult()
    with override_settings(ROOT_URLCONF=__name__):
        unittest.TestSuite([Case()]).run(result)
    connections.close_all()
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


@pytest.mark.parametrize("address", ["/plain", "/plain?driver"])
def test_django_test_case_rejects_a_view_without_atomic(query: Query, address: str) -> None:
    def body() -> None:
        with pytest.raises(transaction.TransactionManagementError, match="only TestCase's own transaction"):
            Client().get(address)

    in_django_test_case(body)


def test_django_test_case_accepts_atomic_views(query: Query, monkeypatch: pytest.MonkeyPatch) -> None:
    in_django_test_case(lambda: Client().get("/atomic"))
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    in_django_test_case(lambda: Client().get("/plain"))


def test_django_test_case_warns_of_a_direct_call_without_atomic(query: Query) -> None:
    with pytest.warns(TransactionWarning, match="only TestCase's own transaction"):
        in_django_test_case(lambda: append(connection))


def test_other_databases_are_named() -> None:
    with transaction.atomic(using="sqlite"), pytest.raises(TypeError, match="is to sqlite.*recording"):
        append(connections["sqlite"])
    engine = create_engine("sqlite://")
    with Session(engine) as session, session.begin(), pytest.raises(TypeError, match="is to sqlite.*recording"):
        append(session)
    engine.dispose()
