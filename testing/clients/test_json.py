"""redis-py: its JSON API over both protocols."""

import os
from collections.abc import Iterator

import pytest
import redis

SHOP = {"name": "Café", "open": True, "items": [{"id": 1, "price": 2.0}, {"id": 2, "price": 12.5}], "tags": []}


@pytest.fixture(params=[2, 3])
def client(request: pytest.FixtureRequest) -> Iterator[redis.Redis]:
    with redis.from_url(os.environ["REDIS_URL"], protocol=request.param, decode_responses=True) as client:
        client.flushall()
        client.json().set("shop", "$", SHOP)
        yield client


def test_a_document_keeps_its_order_and_its_kinds_of_numbers(client: redis.Redis) -> None:
    assert repr(client.json().get("shop")) == repr(SHOP)
    assert client.type("shop") == "ReJSON-RL"
    assert client.json().get("shop", "$.items[?(@.price > 10)].id") == [2]
    assert client.json().get("shop", "name", ".open") == {"name": "Café", ".open": True}
    assert client.json().mget(["shop", "none"], "$..id") == [[1, 2], None]
    assert client.json().objkeys("shop") == list(SHOP)
    assert list(client.scan_iter(_type="ReJSON-RL")) == ["shop"]


def test_values_are_changed_in_place(client: redis.Redis) -> None:
    json = client.json()
    assert json.numincrby("shop", "$..price", 1) == [3.0, 13.5]
    assert json.arrappend("shop", "$.tags", "b", "c") == [2]
    assert json.arrinsert("shop", "$.tags", 0, "a") == [3]
    assert json.arrindex("shop", "$.tags", "c") == [2]
    assert json.arrpop("shop", ".tags") == "c"
    assert json.arrtrim("shop", "$.tags", 1, 1) == [1]
    assert json.strappend("shop", "!", "$.name") == [6]
    assert json.toggle("shop", "$.open") == [0]
    assert json.merge("shop", "$", {"owner": {"name": "Ada"}, "open": None})
    assert json.delete("shop", "$.items[0]") == 1
    assert json.clear("shop", "$.items[*]") == 1
    assert json.set("shop", "$.name", "other", nx=True) is None
    assert json.get("shop") == {"name": "Café!", "items": [{}], "tags": ["b"], "owner": {"name": "Ada"}}
    with pytest.raises(redis.ResponseError, match="at the root"):
        json.set("none", "$.a", 1)


def test_transactions_scripts_and_dumps(client: redis.Redis) -> None:
    pipeline = client.json().pipeline()
    pipeline.mset([("a", "$", [1]), ("shop", "$.open", False)]).arrlen("a", "$").get("shop", "$.open")
    assert pipeline.execute() == [True, [1], [False]]
    assert client.eval("return cjson.decode(redis.call('JSON.GET', KEYS[1], '$..id'))", 1, "shop") == [1, 2]
    client.restore("copy", 0, client.dump("shop"))
    assert client.json().get("copy") == {**SHOP, "open": False}
