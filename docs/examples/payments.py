"""A payment that is safe to repeat: one script moves the money, and records the outcome under the payment's id."""

import random
import uuid

from common import connect, repeat, until_enter

NAMES = ["ada", "grace", "linus"]

client = connect()
transfer = client.register_script("""
    local accounts, payment = KEYS[1], KEYS[2]
    local payer, payee, cents = ARGV[1], ARGV[2], tonumber(ARGV[3])
    local outcome = redis.call('GET', payment)
    if outcome then return outcome end

    outcome = 'declined'
    if cents > 0 and tonumber(redis.call('HGET', accounts, payer) or 0) >= cents then
        redis.call('HINCRBY', accounts, payer, -cents)
        redis.call('HINCRBY', accounts, payee, cents)
        outcome = 'paid'
    end
    redis.call('SET', payment, outcome, 'EX', 7 * 24 * 3600)
    return outcome
""")


def pay(payment_id: str, payer: str, payee: str, cents: int) -> str:
    """Returns `paid` or `declined`. For a week, a call with the same id only returns the first outcome."""
    return str(repeat(transfer, keys=["bank:accounts", f"bank:payment:{payment_id}"], args=[payer, payee, cents]))


def balances() -> dict[str, int]:
    return {str(name): int(cents) for name, cents in repeat(client.hgetall, "bank:accounts").items()}


for name in NAMES:
    repeat(client.hsetnx, "bank:accounts", name, 10_000)
expected = balances()

for number in until_enter():
    # The id is chosen before the first attempt, for example when the checkout page is shown.
    payment_id = str(uuid.uuid4())
    payer, payee = random.sample(NAMES, 2)
    cents = random.randint(1, 2_000)
    outcome = pay(payment_id, payer, payee, cents)
    if number % 3 == 0:
        assert pay(payment_id, payer, payee, cents) == outcome, "a second click had another outcome"
    if outcome == "paid":
        expected[payer] -= cents
        expected[payee] += cents
    print(f"payment {number}: {cents} cents from {payer} to {payee}, {outcome}")

assert balances() == expected, f"the balances are {balances()} instead of {expected}"
print(f"ok: each of {number} payments counted once, and the balances are {expected}")
