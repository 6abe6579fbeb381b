"""An outbox: an order and its event are stored together, and a relay carries the events to another database."""

import sqlite3
import uuid
from typing import Any

import redis

from common import connect, repeat, until_enter

SHOP = f"shop:{uuid.uuid4()}"
OUTBOX = f"{SHOP}:outbox"

client = connect()
# A repetition finds the order, and adds no second event.
place_order = client.register_script("""
    if redis.call('SET', KEYS[1], ARGV[2], 'NX') then
        redis.call('XADD', KEYS[2], '*', 'order', ARGV[1], 'item', ARGV[2])
    end
""")
warehouse = sqlite3.connect(":memory:")
warehouse.execute("CREATE TABLE shipments (event TEXT PRIMARY KEY, number INTEGER, item TEXT)")


def next_events() -> list[tuple[str, dict[str, str]]]:
    """Returns unacknowledged events before new ones. If a reply was lost, its events are among the former."""
    for start in ("0", ">"):
        streams: Any = client.xreadgroup("warehouse", "relay", {OUTBOX: start}, count=100)
        if streams and streams[0][1]:
            return list(streams[0][1])
    return []


def relay() -> None:
    """Delivers all waiting events. One may arrive twice, so the warehouse remembers their ids."""
    while events := repeat(next_events):
        with warehouse:
            shipments = [(event, fields["order"], fields["item"]) for event, fields in events]
            warehouse.executemany("INSERT OR IGNORE INTO shipments VALUES (?, ?, ?)", shipments)
        # Only after the warehouse has committed are the events acknowledged, and deleted.
        repeat(client.xackdel, OUTBOX, "warehouse", *(event for event, _ in events))


try:
    repeat(client.xgroup_create, OUTBOX, "warehouse", "0", mkstream=True)
except redis.ResponseError as error:
    # An attempt whose reply was lost may have made the group.
    if not str(error).startswith("BUSYGROUP"):
        raise

for number in until_enter():
    repeat(place_order, keys=[f"{SHOP}:order:{number}", OUTBOX], args=[number, "teapot"])
    relay()
    print(f"order {number} is placed and relayed")

shipped = [order for (order,) in warehouse.execute("SELECT number FROM shipments ORDER BY rowid")]
assert shipped == list(range(1, number + 1)), f"of {number} orders, the warehouse has {shipped}"
assert repeat(client.exists, *(f"{SHOP}:order:{order}" for order in shipped)) == number, "an order is gone"
print(f"ok: each of {number} orders reached the warehouse once, and in order")
