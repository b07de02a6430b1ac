"""A compare-and-set loop applies one deposit twice.

If the response to the versioned setData is lost, the retry fails with BadVersion. The loop
concludes that another client was faster, and starts again. Modelled on Pravega issue 4721.
"""

import contextlib
import json
from typing import Any

from common import choose, connect, create_if_missing, require
from kazoo.exceptions import BadVersionError


def deposit_buggy(zk: Any, _deposit_id: int) -> None:
    while True:
        data, stat = zk.retry(zk.get, "/account")
        account = json.loads(data)
        account["balance"] += 10
        with contextlib.suppress(BadVersionError):
            zk.retry(zk.set, "/account", json.dumps(account).encode(), stat.version)
            return


def deposit_fixed(zk: Any, deposit_id: int) -> None:
    """Stores the deposit's id with the balance, so that a later attempt recognizes it."""
    while True:
        data, stat = zk.retry(zk.get, "/account")
        account = json.loads(data)
        if deposit_id in account["applied"]:
            return
        account["balance"] += 10
        account["applied"].append(deposit_id)
        with contextlib.suppress(BadVersionError):
            zk.retry(zk.set, "/account", json.dumps(account).encode(), stat.version)
            return


def main() -> None:
    deposit = choose(deposit_buggy, deposit_fixed)
    zk = connect()
    create_if_missing(zk, "/account", b'{"balance": 0, "applied": []}')
    for deposit_id in range(3):
        deposit(zk, deposit_id)

    balance = json.loads(zk.retry(zk.get, "/account")[0])["balance"]
    require(balance == 30, f"3 deposits of 10 resulted in a balance of {balance}")


main()
