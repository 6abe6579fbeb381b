"""redis-py: managing users, and logging in as one over both protocols."""

import os
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
import redis


def get_over_rest(key, token):
    url = f"{os.environ['REST_URL']}/v1/kv/{key}"
    return urlopen(Request(url, headers={"Authorization": f"Bearer {token}"})).read()


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_user_is_confined_to_its_keys(protocol):
    url = os.environ["REDIS_URL"]
    admin = redis.from_url(url, protocol=protocol, decode_responses=True)
    password = admin.acl_genpass()
    admin.acl_setuser(
        "shop", enabled=True, passwords=[f"+{password}"], categories=["+@string"], keys=["cart:*"]
    )
    assert admin.acl_getuser("shop")["enabled"]

    shop = redis.from_url(url, protocol=protocol, username="shop", password=password)
    shop.set("cart:1", "apples")
    assert get_over_rest("cart:1", f"shop:{password}") == b"apples"
    with pytest.raises(redis.exceptions.NoPermissionError):
        shop.get("salaries")
    with pytest.raises(HTTPError, match="403"):
        get_over_rest("contracts", f"shop:{password}")
    assert [entry["object"] for entry in admin.acl_log(2)] == ["contracts", "salaries"]

    assert admin.acl_deluser("shop") == 1
    with pytest.raises(redis.AuthenticationError):
        shop.get("cart:1")
