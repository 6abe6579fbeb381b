"""The recipe of docs/outbox.md for Celery with Django."""

# manual: begin
from typing import Any

from django.db import connection
from kombu.connection import Connection
from kombu.transport import virtual
from kombu.utils.json import dumps


class OutboxChannel(virtual.Channel):
    def basic_publish(self, message: Any, exchange: str, routing_key: str, **options: Any) -> None:
        if exchange not in ("", "celeryev"):
            raise ValueError(f"the outbox cannot route through the exchange {exchange}")
        super().basic_publish(message, exchange, routing_key, **options)

    def _put(self, queue: str, message: Any, **options: Any) -> None:
        step = self._get_message_priority(message) // 3 * 3
        key = f"{queue}\x06\x16{step}" if step else queue  # as Celery names a priority's list
        with connection.cursor() as sql:
            sql.execute("SELECT tercet_outbox.send_to(0, 'LPUSH', %s, %s)", [key, dumps(message)])


class OutboxTransport(virtual.Transport):
    Channel = OutboxChannel


outbox = Connection(transport=OutboxTransport)
# manual: end
