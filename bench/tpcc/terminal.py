"""The five transactions of TPC-C, with their inputs and their mix.

Both systems get the same statements. A row that a transaction changes is read by its UPDATE, so the
transactions are also correct at READ COMMITTED.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import suppress

from drivers import Driver

from tpcc.database import (
    ADDRESS,
    CUSTOMERS,
    DISTRICTS,
    ITEMS,
    LAST_NAMES,
    STOCK_TEXTS,
    WAREHOUSES,
    last_name,
)

THE_DISTRICT = "d_w_id = ? AND d_id = ?"
THE_CUSTOMER = "c_w_id = ? AND c_d_id = ? AND c_id = ?"
THE_LINES = "ol_w_id = ? AND ol_d_id = ? AND ol_o_id = ?"
UNKNOWN_ITEM = ITEMS + 1

Line = tuple[int, int, int]
"""An item, the warehouse that supplies it, and a quantity."""


class UnknownItemError(Exception):
    """Rolls back one order in a hundred."""


class Terminal:
    """A client of one warehouse, which never pauses."""

    def __init__(self, driver: Driver, warehouse: int) -> None:
        self.driver, self.rows, self.warehouse = driver, driver.rows, warehouse
        self.mix = [self.new_order] * 45 + [self.payment] * 43
        self.mix += [self.order_status, self.delivery, self.stock_level] * 4
        self.deck: list[Callable[[int], None]] = []

    def run_next(self) -> None:
        """Draws from a shuffled deck, so that a short run has the right mix, too."""
        if not self.deck:
            self.deck = random.sample(self.mix, len(self.mix))
        self.deck.pop()(random.randint(1, DISTRICTS))

    def new_order(self, district: int) -> None:
        home, customer, lines = self.warehouse, skewed(127, CUSTOMERS), self.draw_lines()
        is_local = all(supplier == home for _, supplier, _ in lines)

        with suppress(UnknownItemError), self.driver.transaction():
            assert self.rows("SELECT w_tax FROM warehouse WHERE w_id = ?", home)
            sql = f"""UPDATE district SET d_next_o_id = d_next_o_id + 1 WHERE {THE_DISTRICT}
                RETURNING d_next_o_id - 1, d_tax"""
            order = (home, district, self.rows(sql, home, district)[0][0])
            sql = f"SELECT c_discount, c_last, c_credit FROM customer WHERE {THE_CUSTOMER}"
            assert self.rows(sql, home, district, customer)

            sql = "INSERT INTO orders VALUES (?, ?, ?, ?, ?, NULL, ?, ?)"
            self.rows(sql, *order, customer, now(), len(lines), int(is_local))
            self.rows("INSERT INTO new_order VALUES (?, ?, ?)", *order)
            for number, line in enumerate(lines, 1):
                self.add_line(order, number, line)

    def add_line(self, order: tuple[int, int, int], number: int, line: Line) -> None:
        (home, district, _), (item, supplier, quantity) = order, line
        found = self.rows("SELECT i_price, i_name, i_data FROM item WHERE i_id = ?", item)
        if not found:
            raise UnknownItemError

        sql = f"""UPDATE stock SET
            s_quantity = s_quantity - ? + CASE WHEN s_quantity - ? < 10 THEN 91 ELSE 0 END,
            s_ytd = s_ytd + ?, s_order_cnt = s_order_cnt + 1, s_remote_cnt = s_remote_cnt + ?
            WHERE s_w_id = ? AND s_i_id = ?
            RETURNING {STOCK_TEXTS[district - 1]}, s_quantity, s_data"""
        stock = self.rows(sql, *[quantity] * 3, int(supplier != home), supplier, item)[0]

        sql = "INSERT INTO order_line VALUES (?, ?, ?, ?, ?, ?, NULL, ?, ?, ?)"
        self.rows(sql, *order, number, item, supplier, quantity, quantity * found[0][0], stock[0])

    def payment(self, district: int) -> None:
        home, amount = self.warehouse, random.randint(100, 500_000)
        place = (home, district)
        if random.random() < 0.15:
            place = (self.other_warehouse(), random.randint(1, DISTRICTS))

        with self.driver.transaction():
            sql = f"""UPDATE warehouse SET w_ytd = w_ytd + ? WHERE w_id = ?
                RETURNING w_name, {address("w")}"""
            warehouse_name = self.rows(sql, amount, home)[0][0]
            sql = f"""UPDATE district SET d_ytd = d_ytd + ? WHERE {THE_DISTRICT}
                RETURNING d_name, {address("d")}"""
            district_name = self.rows(sql, amount, home, district)[0][0]

            customer = self.find_customer(*place)
            sql = f"""UPDATE customer SET c_balance = c_balance - ?,
                c_ytd_payment = c_ytd_payment + ?, c_payment_cnt = c_payment_cnt + 1
                WHERE {THE_CUSTOMER} RETURNING c_credit, c_first, c_middle, c_last, {address("c")},
                c_phone, c_since, c_credit_lim, c_discount, c_balance"""
            if self.rows(sql, amount, amount, *customer)[0][0] == "BC":
                sql = f"""UPDATE customer SET c_data = substr(? || c_data, 1, 500)
                    WHERE {THE_CUSTOMER} RETURNING c_data"""
                self.rows(sql, f"{customer} {home} {district} {amount} ", *customer)

            names = f"{warehouse_name}    {district_name}"
            sql = "INSERT INTO history VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
            self.rows(sql, *customer, home, district, now(), amount, names)

    def order_status(self, district: int) -> None:
        with self.driver.transaction(readonly=True):
            customer = self.find_customer(self.warehouse, district)
            sql = f"SELECT c_balance, c_first, c_middle, c_last FROM customer WHERE {THE_CUSTOMER}"
            assert self.rows(sql, *customer)

            sql = """SELECT o_id, o_entry_d, o_carrier_id FROM orders
                WHERE o_w_id = ? AND o_d_id = ? AND o_c_id = ? ORDER BY o_id DESC LIMIT 1"""
            order = self.rows(sql, *customer)[0][0]
            sql = f"""SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d
                FROM order_line WHERE {THE_LINES}"""
            assert self.rows(sql, self.warehouse, district, order)

    def delivery(self, _district: int) -> None:
        carrier = random.randint(1, 10)
        with self.driver.transaction():
            for district in range(1, DISTRICTS + 1):
                self.deliver_oldest((self.warehouse, district), carrier)

    def deliver_oldest(self, place: tuple[int, int], carrier: int) -> None:
        sql = """DELETE FROM new_order WHERE no_w_id = ? AND no_d_id = ? AND no_o_id =
            (SELECT min(no_o_id) FROM new_order WHERE no_w_id = ? AND no_d_id = ?)
            RETURNING no_o_id"""
        oldest = self.rows(sql, *place, *place)
        if not oldest:
            return

        order = (*place, oldest[0][0])
        sql = """UPDATE orders SET o_carrier_id = ? WHERE o_w_id = ? AND o_d_id = ? AND o_id = ?
            RETURNING o_c_id"""
        customer = self.rows(sql, carrier, *order)[0][0]
        sql = f"UPDATE order_line SET ol_delivery_d = ? WHERE {THE_LINES} RETURNING ol_amount"
        total = sum(amount for (amount,) in self.rows(sql, now(), *order))

        sql = f"""UPDATE customer SET c_balance = c_balance + ?, c_delivery_cnt = c_delivery_cnt + 1
            WHERE {THE_CUSTOMER}"""
        self.rows(sql, total, *place, customer)

    def stock_level(self, district: int) -> None:
        home = self.warehouse
        with self.driver.transaction(readonly=True):
            sql = f"SELECT d_next_o_id FROM district WHERE {THE_DISTRICT}"
            end = self.rows(sql, home, district)[0][0]

            sql = """SELECT count(DISTINCT s_i_id)
                FROM order_line JOIN stock ON s_w_id = ol_w_id AND s_i_id = ol_i_id
                WHERE ol_w_id = ? AND ol_d_id = ? AND ol_o_id >= ? AND ol_o_id < ?
                AND s_quantity < ?"""
            assert self.rows(sql, home, district, end - 20, end, random.randint(10, 20))

    def draw_lines(self) -> list[Line]:
        """They are sorted, so that two orders lock their stock in the same order."""
        lines = []
        for _ in range(random.randint(5, 15)):
            supplier = self.other_warehouse() if random.random() < 0.01 else self.warehouse
            lines.append((skewed(1023, ITEMS), supplier, random.randint(1, 10)))
        lines.sort()

        if random.random() < 0.01:
            lines[-1] = (UNKNOWN_ITEM, self.warehouse, 1)
        return lines

    def find_customer(self, warehouse: int, district: int) -> tuple[int, int, int]:
        """The key of a customer, who gives a last name in three cases of five."""
        if random.random() < 0.4:
            return warehouse, district, skewed(127, CUSTOMERS)

        sql = """SELECT c_id FROM customer WHERE c_w_id = ? AND c_d_id = ? AND c_last = ?
            ORDER BY c_first"""
        found = self.rows(sql, warehouse, district, last_name(skewed(31, LAST_NAMES) - 1))
        return warehouse, district, found[(len(found) - 1) // 2][0]

    def other_warehouse(self) -> int:
        return random.choice([it for it in range(1, WAREHOUSES + 1) if it != self.warehouse])


def skewed(mask: int, most: int) -> int:
    """The function NURand of clause 2.1.6, from 1 to `most`, with a constant of 0."""
    return (random.randint(0, mask) | random.randint(1, most)) % most + 1


def address(prefix: str) -> str:
    return ADDRESS.format(prefix).replace(" TEXT", "")


def now() -> int:
    return int(time.time())
