"""Compares what the customers were told with the rows, and with the effects outside. PURE."""

import collections
import dataclasses
import enum
import statistics
from typing import NamedTuple

# Under the overload, a typical order must take this many times longer than in the quiet phase.
OVERLOAD_FACTOR = 3
MAX_EXAMPLES = 3


class Told(enum.Enum):
    DONE = enum.auto()
    REFUSED = enum.auto()
    UNKNOWN = enum.auto()


class Request(NamedTuple):
    method: str
    key: str
    began: float
    ended: float
    told: Told
    answer: dict


class Phase(NamedTuple):
    name: str
    began: float
    ended: float
    # If not, no request may fail, and no job may run twice.
    may_fail: bool


@dataclasses.dataclass(frozen=True)
class Record:
    """All that a run has left. An effect is the key of its order, and its time."""

    phases: list[Phase]
    requests: list[Request]
    payments: list[tuple[str, float]]
    mails: list[tuple[str, float]]
    parcels: list[tuple[str, float]]
    orders: list[str]
    shipments: list[str]
    sold: int
    deployments: int
    migrations: list[int]

    def may_fail(self, began, ended):
        return any(it.may_fail and it.began <= ended and began <= it.ended for it in self.phases)

    def requests_in(self, phase):
        return [it for it in self.requests if phase.began <= it.began < phase.ended]


def violations(record):
    broken = {**_judge_orders(record), **_judge_requests(record), **_judge_phases(record)}
    return [
        f"{rule}: {len(cases)} times, such as {sorted(cases)[:MAX_EXAMPLES]}"
        for rule, cases in broken.items()
        if cases
    ]


def _judge_orders(record):
    """Return each rule with the cases that break it."""
    posts = [it for it in record.requests if it.method == "POST"]
    done = {it.key for it in posts if it.told == Told.DONE}
    unknown = {it.key for it in posts if it.told == Told.UNKNOWN}
    stored = set(record.orders)
    payments, mails, parcels = (
        [key for key, _ in effects] for effects in (record.payments, record.mails, record.parcels)
    )

    # A job runs at least once. Its next attempt needs a fault since the former one.
    sent_at, needless = {}, []
    for key, time in record.parcels:
        if key in sent_at and not record.may_fail(sent_at[key], time):
            needless.append(key)
        sent_at[key] = time

    return {
        "an acknowledged order is lost": done - stored,
        "a refused order is stored": stored - done - unknown,
        "an order is stored twice": _repeated(record.orders),
        "an update is lost or doubled": {record.sold} - {len(record.orders)},
        "a payment is lost": stored - set(payments),
        "a payment is doubled": _repeated(payments),
        "a mail is lost": done - set(mails),
        "a mail is doubled": _repeated(mails),
        "a mail has no order": set(mails) - stored,
        "a parcel is lost": stored - set(parcels),
        "a parcel is doubled without a fault": needless,
        "a parcel has no order": set(parcels) - stored,
        "a shipment is lost or has no order": stored ^ set(record.shipments),
        "a shipment is stored twice": _repeated(record.shipments),
    }


def _judge_requests(record):
    failed = [it for it in record.requests if it.told != Told.DONE]
    return {
        "a read is stale": [it.key for it in record.requests if it.answer.get("missing")],
        "a request has failed without a fault": [
            f"{it.method} {it.key}: {it.answer['error']}"
            for it in failed
            if not record.may_fail(it.began, it.ended)
        ],
        "a view has raised no error of a database": [
            it.key for it in failed if it.answer.get("is_bug")
        ],
    }


def _judge_phases(record):
    seconds = {phase.name: order_seconds(record, phase) for phase in record.phases}
    medians = {name: statistics.median(times) for name, times in seconds.items() if times}
    is_felt = medians.get("overload", 0) > OVERLOAD_FACTOR * medians.get("quiet", 0)

    return {
        "a phase has no order": seconds.keys() - medians.keys(),
        "the overload has not slowed the orders": [] if is_felt else [str(medians)],
        "a migration is lost": set(range(1, record.deployments + 1)) - set(record.migrations),
        "a migration has run twice": _repeated(record.migrations),
    }


def _repeated(keys):
    return [key for key, count in collections.Counter(keys).items() if count > 1]


def order_seconds(record, phase):
    orders = [it for it in record.requests_in(phase) if it.method == "POST"]
    return [it.ended - it.began for it in orders if it.told == Told.DONE]


def missed_faults(record):
    """Plant a fault for each rule into a correct record, and return the rules that stay silent."""
    quiet = next(phase for phase in record.phases if phase.name == "quiet")
    order = next(it for it in record.requests_in(quiet) if it.method == "POST")
    effect, stray = (order.key, order.ended), ("stray", order.ended)

    def without(effects):
        return [it for it in effects if it[0] != order.key]

    def read(told, **answer):
        return [*record.requests, order._replace(method="GET", told=told, answer=answer)]

    planted = {
        "an acknowledged order is lost": {"orders": []},
        "a refused order is stored": {"orders": [*record.orders, "stray"]},
        "an order is stored twice": {"orders": [*record.orders, order.key]},
        "an update is lost or doubled": {"sold": record.sold - 1},
        "a payment is lost": {"payments": without(record.payments)},
        "a payment is doubled": {"payments": [*record.payments, effect]},
        "a mail is lost": {"mails": without(record.mails)},
        "a mail is doubled": {"mails": [*record.mails, effect]},
        "a mail has no order": {"mails": [*record.mails, stray]},
        "a parcel is lost": {"parcels": without(record.parcels)},
        "a parcel is doubled without a fault": {"parcels": [*record.parcels, effect]},
        "a parcel has no order": {"parcels": [*record.parcels, stray]},
        "a shipment is lost or has no order": {"shipments": record.shipments[1:]},
        "a shipment is stored twice": {"shipments": [*record.shipments, order.key]},
        "a read is stale": {"requests": read(Told.DONE, missing=["other"])},
        "a request has failed without a fault": {"requests": read(Told.REFUSED, error="locked")},
        "a migration is lost": {"migrations": record.migrations[1:]},
        "a migration has run twice": {"migrations": [*record.migrations, 1]},
    }
    return [
        rule
        for rule, fault in planted.items()
        if not any(it.startswith(rule) for it in violations(dataclasses.replace(record, **fault)))
    ]
