"""Checks what double_increment.py has left behind, for `zklab test --sweep --verify`.

A program that gives up may stop after any deposit, or before it has created the account.
"""

import json

from common import connect, require

zk = connect()
if zk.exists("/account"):
    balance = json.loads(zk.get("/account")[0])["balance"]
    require(balance <= 30, f"the balance is {balance} after at most 3 deposits of 10")
