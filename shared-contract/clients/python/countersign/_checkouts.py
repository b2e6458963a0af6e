"""Tells whether the current task has borrowed a connection from psycopg's pool.

The pool lends the same object again and again, so only the checkout distinguishes a borrower from a task that has kept
the connection of a failed handler.
"""

from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any


@dataclass
class _Checkout:
    connection: object = None
    has_ended: bool = False


# It is set only in a handler and its tasks.
_checkouts: ContextVar[tuple[_Checkout, ...]] = ContextVar("countersign_checkouts")
_is_checking_out = ContextVar("countersign_is_checking_out", default=False)


@contextmanager
def watch_checkouts(connection: object) -> Iterator[None]:
    """Follows what the block and its tasks borrow from the connection's pool. Earlier checkouts do not count."""
    pool: Any = getattr(connection, "_pool", None)
    if hasattr(pool, "getconn") and not hasattr(pool, "_countersign_observer"):
        observer = pool._countersign_observer = _PoolObserver(pool)
        pool.getconn = observer.getconn
        pool.putconn = observer.putconn

    token = _checkouts.set(())
    try:
        yield
    finally:
        _checkouts.reset(token)


def has_borrowed(lock: object) -> bool:
    """Whether the task may use the connection that has this lock. So may the pool's own `check`, within `getconn`."""
    locks = (getattr(checkout.connection, "lock", None) for checkout in _open_checkouts())
    return _is_checking_out.get() or lock in locks


def _open_checkouts() -> Iterator[_Checkout]:
    return (checkout for checkout in _checkouts.get(()) if not checkout.has_ended)


class _PoolObserver:
    def __init__(self, pool: Any) -> None:
        self._getconn = pool.getconn
        self._putconn = pool.putconn
        self._lent: dict[object, _Checkout] = {}

    def getconn(self, *arguments: Any, **options: Any) -> Any:
        """It is not a coroutine function, because `wait_for` may run a coroutine in another task than the caller's."""
        request = self._getconn(*arguments, **options)
        if _checkouts.get(None) is None:
            return request

        checkout = _Checkout()
        _checkouts.set((*_open_checkouts(), checkout))
        return self._complete(checkout, request)

    async def putconn(self, conn: object) -> None:
        checkout = self._lent.pop(conn, None)
        try:
            await self._putconn(conn)  # may roll back
        finally:
            if checkout:
                checkout.has_ended = True

    async def _complete(self, checkout: _Checkout, request: Awaitable[object]) -> object:
        token = _is_checking_out.set(True)
        try:
            checkout.connection = await request
        finally:
            _is_checking_out.reset(token)
            checkout.has_ended = checkout.connection is None

        self._lent[checkout.connection] = checkout
        return checkout.connection
