"""`create` fills `shop.db` with 20 customers and their orders. `change` gives each another order and a new address."""

import sqlite3
import sys
from contextlib import closing

SCRIPTS = {
    "create": """
        DROP TABLE IF EXISTS customers;
        DROP TABLE IF EXISTS orders;
        CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, email TEXT);
        CREATE TABLE orders (customer INTEGER, total INTEGER, refunded BOOLEAN);
        WITH numbers (id) AS (SELECT 1 UNION SELECT id + 1 FROM numbers WHERE id < 20)
        INSERT INTO customers SELECT id, 'Customer ' || id, id || '@example.com' FROM numbers;
        INSERT INTO orders SELECT id, 50 * id, FALSE FROM customers;
        INSERT INTO orders SELECT id, 400, TRUE FROM customers WHERE id % 3 = 0;
    """,
    "change": """
        INSERT INTO orders SELECT id, 100, FALSE FROM customers;
        UPDATE customers SET email = id || '@example.org';
    """,
}

if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1] not in SCRIPTS:
        sys.exit("usage: python database.py create|change")
    with closing(sqlite3.connect("shop.db")) as database:
        database.executescript(SCRIPTS[sys.argv[1]])
