"""Private keys are loaded without the test that their factors are prime.

That takes a fifth of a second, and a thousand tests sign something.  ``test_signing.py`` has the
loader as users have it.
"""

from __future__ import annotations

from functools import partial

from cryptography.hazmat.primitives import serialization

load_with_checks = serialization.load_pem_private_key


def install() -> None:
    """Let this process and its forks load keys quickly."""
    serialization.load_pem_private_key = partial(
        load_with_checks, unsafe_skip_rsa_key_validation=True
    )
