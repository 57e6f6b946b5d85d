"""The accounts and the hosts of the served project.

They are held in memory, and in tables of the emulated project's database.  The next commit writes a
change, and only then the client gets its answer.

Each client that PyBOINC starts itself has an account of its own.  So no other client can report its
results, and the project notices when the client begins again without its files.

If there are too many accounts, the project forgets the oldest one of a person that no host uses.
If there are too many hosts, it forgets the one without work that has been silent the longest.  A
host or person that comes back after that is a new one.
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
"""The beginning of a real host's name; an emulated one is called ``host-N``."""


@dataclass(slots=True)
class Account:
    """A volunteer's account; BOINC calls its *key* the authenticator.

    If the account is for a client that PyBOINC starts, *client* is the number of that client, and
    otherwise 0.  *password* is the MD5 that clients make of the password and the e-mail address.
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
    """A client's computer, as it describes itself; times in seconds since the epoch."""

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
        """What the host is called in results and reports."""
        return f"{HOST_PREFIX}{self.id}"

    @property
    def description(self) -> str:
        """The system and the platform of the host, as people read them."""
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

_UPSERT_ACCOUNT, _UPSERT_HOST = upsert("account", _ACCOUNT_COLUMNS), upsert("host", _HOST_COLUMNS)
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

    # Values of the project itself.

    def load_or_store(self, name: str, default: str) -> str:
        """Return the value that is stored as *name*; if there is none yet, store *default*."""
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
        """Whether *text* is the key of an account; the time that this takes reveals no key."""
        return any(same_secret(text, key) for key in list(self._accounts_by_key))

    def account_with_email(self, email: str) -> Account | None:
        """Return the account with this e-mail address."""
        for account in self.accounts.values():
            if account.email and account.email == email.lower():
                return account
        return None

    def find_or_add_client_account(self, client: int) -> Account:
        """Return the account for client number *client*; people's own clients share number 0."""
        for account in self.accounts.values():
            if account.client == client and not account.email:
                return account
        return self._add_account(f"client {client}" if client else "volunteer", client=client)

    def add_account_of_person(self, name: str, email: str, password: str) -> Account | None:
        """Make an account for a person; return None if there are too many, and all are in use."""
        if len(self.accounts) >= MAX_ACCOUNTS and not self._forget_account():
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

    def _forget_account(self) -> bool:
        """Forget the first account of a person that no host uses; False if there is none."""
        in_use = {host.account for host in self.hosts.values()}
        for account in self.accounts.values():
            if account.email and account.id not in in_use:
                del self.accounts[account.id], self._accounts_by_key[account.key]
                self._delete_row("account", account.id)
                return True
        return False

    def _delete_row(self, table: str, number: int) -> None:
        self._emulator.add_to_commit(
            (table, number), f"delete from {table} where id = ?", (number,)
        )

    # Hosts.

    def find_or_add_host(
        self, account: Account, request: Request, has_work: Callable[[Host], bool]
    ) -> Host | None:
        """Return the host that has sent *request*, with its description from there.

        Return None if the host is new, but there are too many hosts, and each of them *has_work*.
        """
        host = self._find_known_host(account, request) or self._add_host(account, has_work)
        if host is not None:
            self._store_description(host, request)
        return host

    def _find_known_host(self, account: Account, request: Request) -> Host | None:
        """Return the host that has sent *request*; None if it is new.

        A client counts its requests.  If the number is lower than before, its files were copied to
        another computer, which is a new host; or the client was killed before it could write them.
        A killed client still has the same CPID, and keeps its results; BOINC's own server would
        take it for a new host.
        """
        host = self.hosts.get(request.hostid)
        if host is None or host.account != account.id:
            newest_first = reversed(self.hosts_of_account(account) if request.cpid else [])
            return next((other for other in newest_first if other.cpid == request.cpid), None)
        is_same = request.rpc_seqno >= host.rpc_seqno or request.cpid == host.cpid
        return host if is_same else None

    def _add_host(self, account: Account, has_work: Callable[[Host], bool]) -> Host | None:
        if len(self.hosts) >= MAX_HOSTS and not self._forget_host(has_work):
            return None
        host = Host(max(self.hosts, default=0) + 1, account.id)
        self.hosts[host.id] = host
        return host

    def _forget_host(self, has_work: Callable[[Host], bool]) -> bool:
        """Forget the host without work that has been silent the longest; False if there is none."""
        newest_id = max(self.hosts)  # this host stays, so that no other one gets its ID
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
        """Store how *host* describes itself in *request*."""
        host.cpid, host.rpc_seqno = request.cpid, request.rpc_seqno
        host.last_rpc = self._emulator.now()
        host.cpus, host.system = request.cpus, request.system
        host.platform = request.platforms[0] if request.platforms else ""
        host.version = request.version
        self._emulator.add_to_commit(("host", host.id), _UPSERT_HOST, astuple(host))

    def host_named(self, name: str | None) -> Host | None:
        """Return the host with this *name*; None if there is none."""
        number = (name or "").removeprefix(HOST_PREFIX)
        host = self.hosts.get(int(number)) if number.isdecimal() and number.isascii() else None
        return host if host is not None and host.name == name else None
