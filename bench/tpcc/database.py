"""The tables of TPC-C, their first rows, and their consistency conditions, for both systems.

Money is in cents, taxes and discounts are in hundredths of a percent, and times are in seconds.
"""

from __future__ import annotations

from collections.abc import Iterator

from parts.shop_sql import inserts

WAREHOUSES = 4
DISTRICTS = 10
"""Of each warehouse."""
CUSTOMERS = 300
"""Of each district. Each has one order at first."""
UNDELIVERED = 90
"""The last orders of each district."""
LAST_NAMES = 100
ITEMS = 10_000
SYLLABLES = ["BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"]
LOADED_AT = 1_700_000_000

ADDRESS = "{0}_street_1 TEXT, {0}_street_2 TEXT, {0}_city TEXT, {0}_state TEXT, {0}_zip TEXT"
STOCK_TEXTS = [f"s_dist_{number:02}" for number in range(1, DISTRICTS + 1)]
TABLES = {
    "warehouse": f"""
        w_id int, w_name TEXT, {ADDRESS.format("w")}, w_tax int, w_ytd bigint,
        PRIMARY KEY (w_id)""",
    "district": f"""
        d_w_id int, d_id int, d_name TEXT, {ADDRESS.format("d")}, d_tax int, d_ytd bigint,
        d_next_o_id int, PRIMARY KEY (d_w_id, d_id)""",
    "customer": f"""
        c_w_id int, c_d_id int, c_id int, c_first TEXT, c_middle TEXT, c_last TEXT,
        {ADDRESS.format("c")}, c_phone TEXT, c_since bigint, c_credit TEXT, c_credit_lim bigint,
        c_discount int, c_balance bigint, c_ytd_payment bigint, c_payment_cnt int,
        c_delivery_cnt int, c_data TEXT, PRIMARY KEY (c_w_id, c_d_id, c_id)""",
    "history": """
        h_c_w_id int, h_c_d_id int, h_c_id int, h_w_id int, h_d_id int, h_date bigint,
        h_amount bigint, h_data TEXT""",
    "orders": """
        o_w_id int, o_d_id int, o_id int, o_c_id int, o_entry_d bigint, o_carrier_id int,
        o_ol_cnt int, o_all_local int, PRIMARY KEY (o_w_id, o_d_id, o_id)""",
    "new_order": "no_w_id int, no_d_id int, no_o_id int, PRIMARY KEY (no_w_id, no_d_id, no_o_id)",
    "order_line": """
        ol_w_id int, ol_d_id int, ol_o_id int, ol_number int, ol_i_id int, ol_supply_w_id int,
        ol_delivery_d bigint, ol_quantity int, ol_amount int, ol_dist_info TEXT,
        PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number)""",
    "item": "i_id int, i_im_id int, i_name TEXT, i_price int, i_data TEXT, PRIMARY KEY (i_id)",
    "stock": f"""
        s_w_id int, s_i_id int, s_quantity int, {" TEXT, ".join(STOCK_TEXTS)} TEXT, s_ytd int,
        s_order_cnt int, s_remote_cnt int, s_data TEXT, PRIMARY KEY (s_w_id, s_i_id)""",
}
INDEXES = [
    "CREATE INDEX customer_name ON customer (c_w_id, c_d_id, c_last, c_first)",
    "CREATE INDEX orders_customer ON orders (o_w_id, o_d_id, o_c_id, o_id)",
]

ITS_ORDERS = "FROM orders WHERE o_w_id = d_w_id AND o_d_id = d_id"
ITS_NEW_ORDERS = "FROM new_order WHERE no_w_id = d_w_id AND no_d_id = d_id"
VIOLATIONS = {
    "a warehouse has the payments of its districts": """
        warehouse WHERE w_ytd <> (SELECT sum(d_ytd) FROM district WHERE d_w_id = w_id)""",
    "a district knows its last order": f"""
        district WHERE d_next_o_id - 1 <> (SELECT max(o_id) {ITS_ORDERS})
        OR d_next_o_id - 1 <> (SELECT max(no_o_id) {ITS_NEW_ORDERS})""",
    "the new orders have no gap": f"""
        district WHERE (SELECT max(no_o_id) - min(no_o_id) + 1 - count(*) {ITS_NEW_ORDERS}) <> 0""",
    "the orders have all their lines": f"""
        district WHERE (SELECT sum(o_ol_cnt) {ITS_ORDERS})
        <> (SELECT count(*) FROM order_line WHERE ol_w_id = d_w_id AND ol_d_id = d_id)""",
    "a warehouse has the payments of its history": """
        warehouse WHERE w_ytd <> (SELECT sum(h_amount) FROM history WHERE h_w_id = w_id)""",
}
"""The rows that break the conditions 1 to 4 and 8 of clause 3.3.2, as the end of a query."""


def load() -> Iterator[str]:
    """The statements that create and fill the database. Both systems get the same rows."""
    for table, columns in TABLES.items():
        yield f"CREATE TABLE {table} ({columns})"
    yield from INDEXES

    yield from load_warehouses()
    yield from load_customers()
    yield from load_orders()
    yield "ANALYZE"


def load_warehouses() -> Iterator[str]:
    paid = CUSTOMERS * 1000
    place = f"{text(6, 10)}, {address()}, {number(0, 2000)}"
    yield from inserts("warehouse", f"i, {place}, {DISTRICTS * paid}", WAREHOUSES)

    district = f"{key(DISTRICTS)}, {place}, {paid}, {CUSTOMERS + 1}"
    yield from inserts("district", district, WAREHOUSES * DISTRICTS)

    data = f"{text(18, 42)} || CASE WHEN i % 10 = 0 THEN 'ORIGINAL' ELSE '12345678' END"
    item = f"i, {number(1, 10_000)}, {text(14, 24)}, {number(100, 10_000)}, {data}"
    yield from inserts("item", item, ITEMS)

    texts = ", ".join([text(24, 24)] * DISTRICTS)
    stock = f"{key(ITEMS)}, {number(10, 100)}, {texts}, 0, 0, 0, {data}"
    yield from inserts("stock", stock, WAREHOUSES * ITEMS)


def load_customers() -> Iterator[str]:
    names = " ".join(f"WHEN {it} THEN '{last_name(it)}'" for it in range(LAST_NAMES))
    name = f"{text(8, 16)}, 'OE', CASE i % {LAST_NAMES} {names} END"
    credit = f"CASE WHEN i % 10 = 0 THEN 'BC' ELSE 'GC' END, 5000000, {number(0, 5000)}"
    customer = f"{name}, {address()}, {text(16, 16)}, {LOADED_AT}, {credit}, -1000, 1000, 1, 0"
    count = WAREHOUSES * DISTRICTS * CUSTOMERS
    yield from inserts(
        "customer", f"{key(DISTRICTS, CUSTOMERS)}, {customer}, {text(300, 500)}", count
    )

    payment = "c_w_id, c_d_id, c_id, c_w_id, c_d_id, c_since, 1000, c_street_1"
    yield f"INSERT INTO history SELECT {payment} FROM customer"


def load_orders() -> Iterator[str]:
    carrier = f"CASE WHEN (i - 1) % {CUSTOMERS} < {CUSTOMERS - UNDELIVERED} THEN i % 10 + 1 END"
    order = f"{number(1, CUSTOMERS)}, {LOADED_AT}, {carrier}, {number(5, 15)}, 1"
    count = WAREHOUSES * DISTRICTS * CUSTOMERS
    yield from inserts("orders", f"{key(DISTRICTS, CUSTOMERS)}, {order}", count)
    yield "INSERT INTO new_order SELECT o_w_id, o_d_id, o_id FROM orders WHERE o_carrier_id IS NULL"

    item = f"((o_d_id * {CUSTOMERS} + o_id) * 15 + i) * 7919 % {ITEMS} + 1"
    yield f"""
        WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 15)
        INSERT INTO order_line SELECT o_w_id, o_d_id, o_id, i, {item}, o_w_id,
            CASE WHEN o_carrier_id IS NOT NULL THEN o_entry_d END, 5,
            CASE WHEN o_carrier_id IS NULL THEN {number(1, 999_999)} ELSE 0 END, {text(24, 24)}
        FROM orders JOIN n ON i <= o_ol_cnt ORDER BY 1, 2, 3, 4"""


def last_name(number: int) -> str:
    return "".join(SYLLABLES[int(digit)] for digit in f"{number:03}")


def key(*sizes: int) -> str:
    """The columns of the key of row `i`: the warehouse, and a number up to each of the sizes."""
    columns, rest = [], "(i - 1)"
    for size in reversed(sizes):
        columns.append(f"{rest} % {size} + 1")
        rest = f"({rest} / {size})"
    return ", ".join([f"{rest} + 1", *reversed(columns)])


def number(least: int, most: int) -> str:
    """A number for row `i`. Consecutive rows get each number once, in a scattered order."""
    return f"CAST({least} + i * 7919 % {most - least + 1} AS int)"


def text(shortest: int, longest: int) -> str:
    letters = "abcdefghijklmnopqrstuvwxyz" * (longest // 26 + 2)
    return f"substr('{letters}', {number(1, 26)}, {number(shortest, longest)})"


def address() -> str:
    return ", ".join([*[text(10, 20)] * 3, text(2, 2), text(9, 9)])
