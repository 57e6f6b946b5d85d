"""Creates batches in a BOINC project's database, and finds the app and the account for them."""

from __future__ import annotations

import os
import time

from pyboinc.backends.boinc.batch_rows import BatchState
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.permissions import user_name
from pyboinc.errors import ConfigurationError


def find_batch_id(database: Database, name: str) -> int | None:
    rows = database.execute("select id from batch where name=%s order by id limit 1", name)
    return int(rows[0][0]) if rows else None


def create_batch(
    database: Database, name: str, app: str, user: str | None, description: str
) -> int:
    """Create a batch called *name* unless it exists, and return its ID."""
    # BOINC's columns have no defaults.  "insert ignore" makes a strict server fill in the omitted
    # columns and truncate an overlong description.
    database.execute(
        """insert ignore into batch (user_id, create_time, name, app_id, state, description)
        select %(owner)s, %(now)s, %(name)s, %(app)s, %(state)s, %(description)s
        from dual where not exists (select * from batch where name=%(name)s)""",
        owner=find_owner_id(database, user),
        now=int(time.time()),
        name=name,
        app=find_app_id(database, app),
        state=BatchState.INIT.value,
        description=description.encode("utf-8", "replace").decode(),
    )
    batch_id = find_batch_id(database, name)
    assert batch_id is not None
    return batch_id


def find_app_id(database: Database, name: str) -> int:
    rows = database.execute("select id from app where name=%s", name)
    if not rows:
        raise ConfigurationError(
            f"the project has no application {name!r}; ask its owner to run pyboinc setup, or "
            "choose another one with --app"
        )
    return int(rows[0][0])


def find_owner_id(database: Database, user: str | None) -> int:
    """Return the ID of the account that is to own a batch; *user* is ``--batch-user``, if given."""
    if user is None:
        return find_account_id(database, user_name(os.geteuid()))
    column = "id" if user.isdecimal() else "email_addr"
    rows = database.execute(f"select id from user where {column}=%s", user)
    if not rows:
        raise ConfigurationError(
            f"the project has no user {user!r}; pass a user's e-mail address or ID to --batch-user"
        )
    return int(rows[0][0])


def find_account_id(database: Database, login: str) -> int:
    """Return the ID of the BOINC account that matches the Unix user *login*, or 0 for "no owner".

    An account matches if its name, or the local part of its e-mail address, equals *login*.
    Anybody can register such an account, and a batch's owner can abort it and delete its outputs on
    the web pages.  So the account must also be the only match that is allowed to submit jobs.
    """
    rows = database.execute(
        """select u.id from user u join user_submit s on s.user_id=u.id
        where u.name=%(login)s or substring_index(u.email_addr, '@', 1)=%(login)s limit 2""",
        login=login,
    )
    return int(rows[0][0]) if len(rows) == 1 else 0
