"""The registry of volunteer accounts and of the hosts (computers) that run BOINC clients.

Both are kept in memory and in the project's database.  A change is written by the next commit,
before the client gets its reply.

Each client that PyBOINC starts itself has its own account, so that no other client can report its
results, and the project notices when it restarts with an empty directory.

When a table is full, the registry evicts the oldest personal account without hosts, or the idle
host that has been silent longest.  An evicted host or person that returns is treated as new.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import astuple, dataclass, fields

from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.store import upsert
from pyboinc.backends.served.keys import same_secret
from pyboinc.backends.served.scheduler_request import Request

MAX_ACCOUNTS = MAX_HOSTS = 10_000

HOST_PREFIX = "boinc-"
"""The prefix of a real host's name; emulated hosts are called ``host-N``."""


@dataclass(slots=True)
class Account:
    """A volunteer's account; BOINC calls its *key* the authenticator.

    *client* is the number of the PyBOINC-started client that owns the account, or 0.  *password* is
    the MD5 that clients compute from the password and the e-mail address.
    """

    id: int
    key: str
    name: str
    email: str = ""
    password: str = ""
    client: int = 0
    created: float = 0.0


@dataclass(slots=True)
class Host:
    """A client's computer, as it describes itself.

    *cpid* is BOINC's cross-project ID, *rpc_seqno* the client's request counter, and *last_rpc* the
    time of its latest request (seconds since the epoch).
    """

    id: int
    account: int
    cpid: str = ""
    rpc_seqno: int = 0
    last_rpc: float = 0.0
    cpus: int = 1
    system: str = ""
    platform: str = ""
    version: str = ""

    @property
    def name(self) -> str:
        """The host's name in results and reports."""
        return f"{HOST_PREFIX}{self.id}"

    @property
    def description(self) -> str:
        """The operating system and platform, for display."""
        return " ".join(filter(None, [self.system, self.platform]))


_ACCOUNT_COLUMNS = [field.name for field in fields(Account)]
_HOST_COLUMNS = [field.name for field in fields(Host)]
_SCHEMA = (
    f"""
    create table if not exists account (
        id integer primary key, {", ".join(_ACCOUNT_COLUMNS[1:])}
    )
    """,
    f"create table if not exists host (id integer primary key, {', '.join(_HOST_COLUMNS[1:])})",
    "create table if not exists served (name text primary key, value)",
)

_UPSERT_ACCOUNT = upsert("account", _ACCOUNT_COLUMNS)
_UPSERT_HOST = upsert("host", _HOST_COLUMNS)
_UPSERT_VALUE = upsert("served", ["name", "value"])


class Registry:
    """The accounts and hosts of one project, read from its database."""

    def __init__(self, emulator: Emulator) -> None:
        self._emulator = emulator
        store = emulator.store
        for statement in _SCHEMA:
            store.execute(statement)
        accounts = store.execute(f"select {', '.join(_ACCOUNT_COLUMNS)} from account")
        hosts = store.execute(f"select {', '.join(_HOST_COLUMNS)} from host")
        self._values = dict(store.execute("select name, value from served"))
        self.accounts = {row[0]: Account(*row) for row in accounts}
        self.hosts = {row[0]: Host(*row) for row in hosts}
        self._accounts_by_key = {account.key: account for account in self.accounts.values()}

    # A key-value store for the project's own state.

    def load_or_store(self, name: str, default: str) -> str:
        """Return the value stored under *name*, first storing *default* if there is none."""
        if name not in self._values:
            self.store_value(name, default)
        return str(self._values[name])

    def store_value(self, name: str, value: str) -> None:
        self._values[name] = value
        self._emulator.add_to_commit(("served", name), _UPSERT_VALUE, (name, value))

    # Accounts.

    def account_with_key(self, key: str) -> Account | None:
        return self._accounts_by_key.get(key)

    def is_key(self, text: str) -> bool:
        """Whether *text* is an account key; compares in constant time."""
        return any(same_secret(text, key) for key in list(self._accounts_by_key))

    def account_with_email(self, email: str) -> Account | None:
        for account in self.accounts.values():
            if account.email and account.email == email.lower():
                return account
        return None

    def find_or_add_client_account(self, client: int) -> Account:
        """Return the account for client number *client*; volunteers' clients share number 0."""
        for account in self.accounts.values():
            if account.client == client and not account.email:
                return account
        return self._add_account(f"client {client}" if client else "volunteer", client=client)

    def add_account_of_person(self, name: str, email: str, password: str) -> Account | None:
        """Create a personal account; return None if the table is full and all are in use."""
        if len(self.accounts) >= MAX_ACCOUNTS and not self._evict_account():
            return None
        return self._add_account(name, email=email.lower(), password=password)

    def _add_account(
        self, name: str, email: str = "", password: str = "", client: int = 0
    ) -> Account:
        account = Account(
            id=max(self.accounts, default=0) + 1,
            key=secrets.token_hex(16),
            name=name,
            email=email,
            password=password,
            client=client,
            created=self._emulator.now(),
        )
        self.accounts[account.id] = self._accounts_by_key[account.key] = account
        self._emulator.add_to_commit(("account", account.id), _UPSERT_ACCOUNT, astuple(account))
        return account

    def _evict_account(self) -> bool:
        """Evict the oldest personal account without hosts; return False if there is none."""
        in_use = {host.account for host in self.hosts.values()}
        for account in self.accounts.values():
            if account.email and account.id not in in_use:
                del self.accounts[account.id], self._accounts_by_key[account.key]
                self._delete_row("account", account.id)
                return True
        return False

    def _delete_row(self, table: str, row_id: int) -> None:
        statement = f"delete from {table} where id = ?"
        self._emulator.add_to_commit((table, row_id), statement, (row_id,))

    # Hosts.

    def find_or_add_host(
        self, account: Account, request: Request, has_work: Callable[[Host], bool]
    ) -> Host | None:
        """Return the host that sent *request*, after updating its description.

        Return None if the host is new, the table is full, and no idle host can be evicted.
        """
        host = self._find_known_host(account, request) or self._add_host(account, has_work)
        if host is not None:
            self._store_description(host, request)
        return host

    def _find_known_host(self, account: Account, request: Request) -> Host | None:
        """Return the host that sent *request*, or None if it is new.

        A request counter that went backwards has two possible causes.  Either the client's files
        were copied to another computer, which is a new host, or the client was killed before saving
        them.  A killed client keeps its CPID, so it is recognised and keeps its results (unlike on
        BOINC's own server).
        """
        host = self.hosts.get(request.hostid)
        if host is not None and host.account == account.id:
            is_copy = request.rpc_seqno < host.rpc_seqno and request.cpid != host.cpid
            return None if is_copy else host
        if request.cpid:
            for host in reversed(self.hosts_of_account(account)):
                if host.cpid == request.cpid:
                    return host
        return None

    def _add_host(self, account: Account, has_work: Callable[[Host], bool]) -> Host | None:
        if len(self.hosts) >= MAX_HOSTS and not self._evict_host(has_work):
            return None
        host = Host(max(self.hosts, default=0) + 1, account.id)
        self.hosts[host.id] = host
        return host

    def _evict_host(self, has_work: Callable[[Host], bool]) -> bool:
        """Evict the idle host that has been silent longest; return False if there is none."""
        newest_id = max(self.hosts)  # never evicted, so that its ID is not reused
        idle = [host for host in self.hosts.values() if host.id != newest_id and not has_work(host)]
        if not idle:
            return False
        host = min(idle, key=lambda host: host.last_rpc)
        del self.hosts[host.id]
        self._delete_row("host", host.id)
        return True

    def hosts_of_account(self, account: Account) -> list[Host]:
        """Return the hosts of *account*, the oldest first."""
        return [host for host in self.hosts.values() if host.account == account.id]

    def _store_description(self, host: Host, request: Request) -> None:
        host.cpid, host.rpc_seqno = request.cpid, request.rpc_seqno
        host.last_rpc = self._emulator.now()
        host.cpus, host.system = request.cpus, request.system
        host.platform = request.platforms[0] if request.platforms else ""
        host.version = request.version
        self._emulator.add_to_commit(("host", host.id), _UPSERT_HOST, astuple(host))

    def host_named(self, name: str | None) -> Host | None:
        """Return the host with this *name*; None if there is none."""
        number = (name or "").removeprefix(HOST_PREFIX)
        if not (number.isascii() and number.isdecimal()):
            return None
        host = self.hosts.get(int(number))
        return host if host is not None and host.name == name else None
