"""Correct programs near the guards of an append."""

import asyncio
import json
import math
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path
from typing import Annotated, Any

import pytest
from pydantic import BaseModel, Field, PlainSerializer, RootModel, computed_field, create_model, model_serializer
from sqlalchemy import exc, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from countersign import Refused
from countersign.testing import RecordingOutbox

from frameworks import EVENT_TOTALS, outbox, sqlalchemy_url

pytestmark = pytest.mark.filterwarnings("error::countersign.TransactionWarning")


async def append(handle: Any) -> None:
    await handle.execute(text("SELECT 1"))
    await outbox.append_async(handle, "shop.order.placed", "a", payload={"total": 1}, version=2)


async def raises(handle: Any) -> None:
    async with handle:
        await append(handle)
        raise LookupError


async def times_out(handle: Any) -> None:
    async with asyncio.timeout(None) as timeout, handle:
        await append(handle)
        timeout.reschedule(0)
        await asyncio.Event().wait()


async def is_cancelled(handle: Any) -> None:
    async def work() -> None:
        async with handle:
            await append(handle)
            task.cancel()
            await asyncio.Event().wait()

    await (task := asyncio.create_task(work()))


async def raises_in_a_dependency(handle: Any) -> None:
    @asynccontextmanager
    async def dependency() -> Any:
        async with handle:
            yield handle

    async with AsyncExitStack() as stack:
        await append(await stack.enter_async_context(dependency()))
        raise LookupError


async def raises_before_aclose(handle: Any) -> None:
    async with aclosing(await handle.__aenter__()):
        await append(handle)
        raise LookupError


async def raises_before_a_shielded_close(handle: Any) -> None:
    try:
        await append(await handle.__aenter__())
        raise LookupError
    finally:
        await asyncio.shield(handle.close())


async def forgets_the_commit(handle: Any) -> None:
    async with handle:
        await append(handle)


@pytest.mark.parametrize("connect", [AsyncSession, lambda engine: engine.connect()], ids=["session", "connection"])
@pytest.mark.parametrize(("program", "error"), [
    (raises, LookupError), (times_out, TimeoutError), (is_cancelled, asyncio.CancelledError),
    (raises_in_a_dependency, LookupError), (raises_before_aclose, LookupError),
    (raises_before_a_shielded_close, LookupError), (forgets_the_commit, exc.InvalidRequestError),
])
def test_async_sqlalchemy_keeps_the_applications_own_error(
    url: str, query: Callable[..., list[Any]], connect: Any, program: Any, error: type[BaseException],
) -> None:
    async def main() -> None:
        engine = create_async_engine(sqlalchemy_url(url, "asyncpg"))
        try:
            await program(connect(engine))
        finally:
            await engine.dispose()

    with pytest.raises(error):
        asyncio.run(main())
    assert query(EVENT_TOTALS) == []


class Line(BaseModel, frozen=True):
    price: float


class Unbounded(BaseModel, ser_json_inf_nan="null"):
    limit: float = math.inf


class Summary(BaseModel):
    limit: float = math.inf

    @model_serializer(when_used="json")
    def write(self) -> dict[str, None]:
        return {"limit": None}


class Hidden(BaseModel):
    limit: float = Field(math.inf, exclude=True)

    @computed_field
    def shown(self) -> float | None:
        return None


NO_LIMIT = PlainSerializer(lambda number: number if math.isfinite(number) else None, when_used="json")


def model(annotation: Any, value: object) -> BaseModel:
    return create_model("Model", value=annotation, status=str)(value=value, status="annulled")


@pytest.fixture
def recorder(tmp_path: Path) -> RecordingOutbox:
    (tmp_path / "any.v1.schema.json").write_text("{}")
    return RecordingOutbox(tmp_path)


@pytest.mark.parametrize(("annotation", "value"), [
    (set[Line], {Line(price=1)}), (frozenset[Line], frozenset({Line(price=1)})),
    (dict[Line, float | None], {Line(price=1): None}), (Annotated[float, NO_LIMIT], math.inf),
    (Annotated[Any, NO_LIMIT], math.nan), (list[Annotated[float, NO_LIMIT]], [1.5, -math.inf]),
    (Summary, Summary()), (Hidden, Hidden()), (Iterable[float | None], [None, 1.5]),
    (RootModel[float | None], None), (dict[float, None], {math.inf: None}),
    (Any, Summary()), (Any, [Hidden()]), (Any, model(Any, None)), (Any, model(Annotated[Any, NO_LIMIT], math.nan)),
    (Any, create_model("Open", __base__=Unbounded, limit=Any)(limit=math.inf)),
    (Annotated[Any, PlainSerializer(lambda _: {"value": None}, when_used="json")], model(Any, math.nan)),
])
def test_stores_what_pydantic_writes(recorder: RecordingOutbox, annotation: Any, value: object) -> None:
    recorder.append(None, "any", 1, payload=model(annotation, value))
    assert recorder.events[0].payload == json.loads(model(annotation, value).model_dump_json())


def test_a_model_can_ask_for_null_by_name(recorder: RecordingOutbox) -> None:
    recorder.append(None, "any", 1, payload=Unbounded())
    assert recorder.events[0].payload == {"limit": None}


@pytest.mark.parametrize(("annotation", "value"), [
    (set[Line], {Line(price=math.inf)}), (Any, [Line(price=math.nan)]), (int | float, math.inf),
    (Any, model(Any, math.nan)), (dict[str, Any], {"a": (model(Any, [model(Any, math.inf)]),)}),
    (dict[Any, Any], {(1, 2): math.nan}),
    (Annotated[float, PlainSerializer(lambda number: number * 1e308, when_used="json")], 10),
])
def test_rejects_a_number_that_becomes_null(recorder: RecordingOutbox, annotation: Any, value: object) -> None:
    with pytest.raises(Refused, match="Model.value has NaN or an infinity"):
        recorder.append(None, "any", 1, payload=model(annotation, value))
