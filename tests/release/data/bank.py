"""A bank that keeps the same accounts in five kinds of stores, each in a directory below /data.

    bank.py postgres | mariadb | redis    runs that server
    bank.py write                         commits one round of transfers after another, to each store in turn
    bank.py check                         starts all stores on a copy, and prints what each one has as JSON

The transfers are derived from the round number, so a store that reports round N must have exactly round N's balances.
The stores are never more than one round apart. The writer logs three things to /log/writes: the state that it finds
at startup, each round that all stores have acknowledged, and its shutdown.
"""

import json
import mmap
import os
import random
import signal
import sqlite3
import struct
import subprocess
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor

import psycopg2
import pymysql
import redis

ACCOUNTS = 20_000
TRANSFERS = 10
POSTGRES = "/usr/lib/postgresql/15/bin"
WAIT_TIMEOUT = 120


def apply(balances, number):
    """Applies a round, and returns the accounts that it has changed, with their new balances."""
    chance, changed = random.Random(number), {}
    for _ in range(TRANSFERS):
        amount = chance.randrange(1, 1000)
        for account, sign in zip(chance.sample(range(ACCOUNTS), 2), (-1, 1)):
            balances[account] += sign * amount
            changed[account] = balances[account]
    return changed


def balances_after(last):
    balances = [0] * ACCOUNTS
    for number in range(1, last + 1):
        apply(balances, number)
    return balances


def run(*words):
    done = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, done.stdout[-400:]


class Sql:
    """The row after the last account holds the round. Rows are wide, so that the accounts fill many pages."""

    def ask(self, statement):
        cursor = self.connection.cursor()
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else None

    def create(self):
        self.ask("create table if not exists accounts (id integer primary key, balance integer, note text)")
        self.ask("create index if not exists by_balance on accounts (balance)")
        if not self.ask("select id from accounts limit 1"):
            rows = ",".join(f"({account}, 0, '{'n' * 100}')" for account in range(ACCOUNTS + 1))
            self.ask(f"insert into accounts values {rows}")

    def read(self):
        rows = [row[0] for row in self.ask("select balance from accounts order by id")]
        return rows[-1], rows[:-1]

    def commit(self, number, changed):
        changed = {**changed, ACCOUNTS: number}
        cases = " ".join(f"when {account} then {balance}" for account, balance in changed.items())
        accounts = ",".join(map(str, changed))
        self.ask(f"update accounts set balance = case id {cases} end, note = '{number:0100}' where id in ({accounts})")
        if number % 4 == 0:
            self.checkpoint()


class Postgres(Sql):
    def __init__(self, host):
        self.connection = psycopg2.connect(host=host, user="postgres")
        self.connection.autocommit = True

    @staticmethod
    def serve():
        os.chown("/data/postgres", 999, 999)
        os.chmod("/data/postgres", 0o700)
        os.setgid(999)
        os.setuid(999)
        if not os.path.exists("/data/postgres/PG_VERSION"):
            run(f"{POSTGRES}/initdb", "--data-checksums", "--wal-segsize=1", "-D", "/data/postgres")
            with open("/data/postgres/pg_hba.conf", "a") as rules:
                rules.write("host all all all trust\n")
            run("sync", "/data/postgres/pg_hba.conf")
        settings = ["--min_wal_size=4MB", "--max_wal_size=8MB", "--log_checkpoints=off", "--shared_buffers=16MB"]
        os.execv(f"{POSTGRES}/postgres", [f"{POSTGRES}/postgres", "-D/data/postgres", "-h*", "-k/tmp", *settings])

    def checkpoint(self):
        self.ask("checkpoint")

    def check(self):
        run(f"{POSTGRES}/pg_amcheck", "-h/tmp", "-Upostgres", "--install-missing", "--heapallindexed", "postgres")


class Mariadb(Sql):
    def __init__(self, host):
        self.connection = pymysql.connect(host=host, user="root", autocommit=True)
        self.ask("create database if not exists bank")
        self.ask("use bank")

    @staticmethod
    def serve():
        os.chown("/data/mariadb", 998, 998)
        settings = "no-defaults user=mysql datadir=/data/mariadb socket=/tmp/mariadb skip-grant-tables skip-name-resolve"
        settings += " innodb-log-file-size=4M innodb-buffer-pool-size=16M innodb-max-dirty-pages-pct=0.001"
        os.execv("/usr/sbin/mariadbd", ["mariadbd", *(f"--{setting}" for setting in settings.split())])

    def checkpoint(self):
        self.ask("flush tables accounts for export")
        self.ask("unlock tables")

    def check(self):
        said = self.ask("check table accounts extended")
        assert [row[3] for row in said] == ["OK"], said


class Sqlite(Sql):
    def __init__(self, _):
        self.connection = sqlite3.connect("/data/sqlite/bank.db", isolation_level=None)
        self.ask("pragma journal_mode = wal")
        self.ask("pragma synchronous = full")

    def checkpoint(self):
        self.ask("pragma wal_checkpoint(restart)")

    def check(self):
        said = self.ask("pragma integrity_check")
        assert said == [("ok",)], said[:3]


class Redis:
    def __init__(self, host):
        self.connection = redis.Redis(host)
        self.connection.exists("accounts")

    @staticmethod
    def serve():
        settings = "--dir /data/redis --appendonly yes --appendfsync always --protected-mode no --loglevel warning"
        os.execv("/usr/bin/redis-server", ["redis-server", *settings.split(), "--save", ""])

    def create(self):
        pass

    def read(self):
        stored = {int(account): int(balance) for account, balance in self.connection.hgetall("accounts").items()}
        return stored.get(ACCOUNTS, 0), [stored.get(account, 0) for account in range(ACCOUNTS)]

    def commit(self, number, changed):
        self.connection.hset("accounts", mapping={**changed, ACCOUNTS: number})
        if number % 4 == 0 and not self.connection.info("persistence")["aof_rewrite_in_progress"]:
            self.connection.bgrewriteaof()

    def check(self):
        run("redis-check-aof", "/data/redis/appendonlydir/appendonly.aof.manifest")


class Mapped:
    """Writes only through `mmap`. Two slots at the start of the file hold the last two rounds for replay."""

    path = "/data/mapped/synced"
    slot = 4096
    width = 128

    def __init__(self, _):
        file = os.open(self.path, os.O_RDWR | os.O_CREAT)
        os.ftruncate(file, self.place(ACCOUNTS))
        self.memory = mmap.mmap(file, 0)
        os.close(file)

    def place(self, account):
        return 2 * self.slot + account * self.width

    def create(self):
        run("sync", self.path, "/data/mapped")

    def sync(self):
        self.memory.flush()

    def store(self, changed):
        for account, balance in changed.items():
            struct.pack_into("q", self.memory, self.place(int(account)), balance)

    def read(self):
        rounds = [(0, {})]
        for start in (0, self.slot):
            length, checksum = struct.unpack_from("II", self.memory, start)
            text = self.memory[start + 8 : start + 8 + length]
            if length and zlib.crc32(text) == checksum:
                rounds.append(tuple(json.loads(text)))
        for _, changed in sorted(rounds):
            self.store(changed)
        balances = [struct.unpack_from("q", self.memory, self.place(account))[0] for account in range(ACCOUNTS)]
        return max(rounds)[0], balances

    def commit(self, number, changed):
        text = json.dumps([number, changed]).encode()
        start = number % 2 * self.slot
        self.memory[start : start + 8 + len(text)] = struct.pack("II", len(text), zlib.crc32(text)) + text
        self.sync()
        self.store(changed)
        self.sync()

    def check(self):
        pass


class Unsynced(Mapped):
    """Its pages stay dirty, so writes do not update the file's timestamps. Survives a kill, but not a power cut."""

    path = "/data/mapped/unsynced"
    width = 8

    def sync(self):
        pass


STORES = {"postgres": Postgres, "mariadb": Mariadb, "sqlite": Sqlite, "redis": Redis, "mapped": Mapped, "unsynced": Unsynced}


def connect(name, host, server=None):
    began = time.monotonic()
    while True:
        try:
            return STORES[name](host)
        except (psycopg2.OperationalError, pymysql.OperationalError, redis.ConnectionError):
            assert server is None or server.poll() is None, "it does not start"
            assert time.monotonic() < began + WAIT_TIMEOUT, "it does not answer"
            time.sleep(0.05)


def round_of(store):
    number, balances = store.read()
    assert balances == balances_after(number), f"the balances are not those of round {number}; their sum is {sum(balances)}"
    return number


def write():
    log = open("/log/writes", "a", buffering=1)

    def stop(*_):
        os.write(log.fileno(), b'"stopped"\n')
        os._exit(0)

    signal.signal(signal.SIGTERM, stop)
    stores, found = {name: connect(name, name) for name in STORES}, {}
    for name, store in stores.items():
        store.create()
        try:
            found[name] = round_of(store)
        except AssertionError as error:
            found[name] = str(error)
    log.write(json.dumps(found) + "\n")
    if isinstance(found["unsynced"], str):
        stores["unsynced"].memory[:] = bytes(len(stores["unsynced"].memory))
        found["unsynced"] = 0
    number = min(found.values())
    balances, known = balances_after(number), max(found.values())
    while True:
        number += 1
        changed = apply(balances, number)
        for name, store in stores.items():
            if number > found[name]:
                store.commit(number, changed)
        if number > known:
            log.write(f"{number}\n")
            time.sleep(0.02)


def check(name):
    server, output = None, open(f"/tmp/{name}.log", "w+")
    try:
        if hasattr(STORES[name], "serve"):
            server = subprocess.Popen([sys.executable, __file__, name], stdout=output, stderr=output)
        store = connect(name, "127.0.0.1", server)
        store.check()
        return round_of(store)
    except Exception as error:
        output.seek(0)
        return f"{error!r} {output.read()[-400:]}"


if sys.argv[1] == "write":
    write()
elif sys.argv[1] == "check":
    print(json.dumps(dict(zip(STORES, ThreadPoolExecutor(len(STORES)).map(check, STORES)))))
else:
    STORES[sys.argv[1]].serve()
