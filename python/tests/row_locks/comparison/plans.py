"""What three clients will send: a scenario of `scenarios.txt`, or the statements of a seed."""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from .workloads import WORKLOADS, Sql, Workload

CLIENTS = "ABC"
RANDOM_WORKLOADS = ["django", "actions", "keys", "whole"]


class Plan(NamedTuple):
    title: str
    workload: Workload
    programs: dict[str, list[Sql]]
    choose: Callable[[list[str]], str]
    """Picks the next client among those that do not wait. So a plan can be played only once."""
    has_feed: bool


def scenarios():
    """Yield the plan of each scenario, and the verdict that it must get."""
    text = Path(__file__).with_name("scenarios.txt").read_text()
    for block in re.sub(r"(?m)^#.*\n", "", text).strip().split("\n\n"):
        head, *lines = block.splitlines()
        title, workload, verdict = re.fullmatch(r"(.*) \[(\w+)\](?: -> (.*))?", head).groups()
        steps = [step.split(" ", 1) for line in lines for step in line.split(" / ")]

        programs = {client: [] for client in CLIENTS}
        for client, sql in steps:
            programs[client].append(Sql.parse(sql))

        choose = in_order([client for client, _ in steps])
        yield Plan(title, WORKLOADS[workload], programs, choose, has_feed=False), verdict or "same"


def in_order(order):
    def choose(free):
        client = next(it for it in order if it in free)
        order.remove(client)
        return client

    return choose


def workload_of(seed):
    return RANDOM_WORKLOADS[seed % len(RANDOM_WORKLOADS)]


def random_plan(seed):
    dice = random.Random(seed)
    workload = WORKLOADS[workload_of(seed)]
    programs = {client: random_program(dice, workload) for client in CLIENTS}
    return Plan(f"seed {seed}", workload, programs, dice.choice, has_feed=dice.random() < 0.3)


def random_program(dice, workload):
    """Return two transactions. Two statements outside a transaction may replace each."""
    program = []
    for _ in range(2):
        if dice.random() < 0.2:
            program += [random_statement(dice, workload) for _ in range(2)]
        else:
            program += random_transaction(dice, workload)
    return [Sql.parse(text) for text in program]


def random_transaction(dice, workload):
    is_immediate = workload.takes_whole_lock and dice.random() < 0.15
    texts = ["BEGIN IMMEDIATE || BEGIN" if is_immediate else "BEGIN"]

    for _ in range(dice.randint(1, 4)):
        if dice.random() < 0.12:
            inner = [random_statement(dice, workload) for _ in range(2)]
            texts += ["SAVEPOINT one", *inner, dice.choice(["RELEASE one", "ROLLBACK TO one"])]
        else:
            texts.append(random_statement(dice, workload))

    return [*texts, "COMMIT" if dice.random() < 0.8 else "ROLLBACK"]


def random_statement(dice, workload):
    (template,) = dice.choices(workload.templates, workload.weights)
    return template.format(
        id=dice.choice([1, 1, 2, 2, 3, 4, 5]),
        other=dice.randint(1, 7),
        new=dice.randint(4, 7),
        n=dice.randint(1, 3),
        flag=dice.randint(0, 1),
        real=dice.choice(["1", "1.0", "1.5", "2", "2.0", "2.5"]),
        word=repr(dice.choice("aAeEfFg")),
        key=repr(dice.choice("abcd")),
        region=repr(dice.choice("aab")),
        mode=dice.choice(["UPDATE", "UPDATE", "NO KEY UPDATE", "SHARE"]),
    )
