"""Tests which address a client is given, and the warnings about addresses that do not work."""

from __future__ import annotations

import pytest

from pyboinc.server.addresses import Address, AddressWatch, loopback_warning


@pytest.mark.parametrize(
    ("address", "reached", "url"),
    [
        (Address("0.0.0.0", 80), ("10.7.0.1", 80), "http://10.7.0.1:80/"),
        (Address("::", 80), ("::ffff:10.7.0.1", 81, 0, 0), "http://10.7.0.1:81/"),
        (Address("::", 80), ("fd00::1", 80, 0, 0), "http://[fd00::1]:80/"),
        (Address("0.0.0.0", 80, "https://lab.example/"), ("10.7.0.1", 80), "https://lab.example/"),
    ],
)
def test_client_gets_the_address_that_it_has_reached_unless_one_is_named(address, reached, url):
    assert address.reached_at(reached).url == url


@pytest.mark.parametrize("reached", [("127.0.0.1", 80), ("fe80::1", 80, 0, 2), None])
def test_address_that_a_client_may_be_unable_to_use_is_not_passed_on(reached):
    assert Address("::", 80).reached_at(reached) == Address("::", 80)


def test_lost_address_is_reported_once():
    watch = AddressWatch(Address("203.0.113.7", 80))
    assert "no longer has the address 203.0.113.7" in watch.news()
    assert watch.news() is None
    assert AddressWatch(Address("127.0.0.1", 80)).news() is None


def test_only_a_loopback_address_gets_a_warning():
    assert "other computers cannot reach" in loopback_warning("http://localhost:80/")
    assert loopback_warning("http://10.7.0.1:80/") is None
