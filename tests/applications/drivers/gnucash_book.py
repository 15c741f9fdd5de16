"""Run statements from standard input on a book with GnuCash's engine, and print what a user would see."""

import ctypes
import json
import sys
from pathlib import Path

import gnucash
from gnucash import Account, GncNumeric, Session, SessionOpenMode, Split, Transaction
from gnucash.gnucash_business import Customer

address = f"sqlite3://{sys.argv[1]}"
if not Path(sys.argv[1]).exists():
    session = Session(address, SessionOpenMode.SESSION_NEW_STORE)
    session.book.get_root_account()  # GnuCash 5 does not save a book that has nothing in it
    session.save()
    session.end()
session = Session(address)  # fails if the book is locked
book = session.book
root, euro = book.get_root_account(), book.get_table().lookup("CURRENCY", "EUR")


def account(path):
    """Return an account, after creating what is missing of its path."""
    parent = root
    for name in path.split("."):
        child = next((each for each in parent.get_children() if each.GetName() == name), None)
        if child is None:
            child = Account(book)
            child.BeginEdit()
            child.SetName(name)
            child.SetType(gnucash.ACCT_TYPE_BANK if name == "Bank" else gnucash.ACCT_TYPE_EXPENSE)
            child.SetCommodity(euro)
            parent.append_child(child)
            child.CommitEdit()
        parent = child
    return parent


def pay(description, path, amount):
    payment = Transaction(book)
    payment.BeginEdit()
    payment.SetCurrency(euro)
    payment.SetDate(1, 3, 2024)
    payment.SetDescription(description)
    payment.SetDocLink(f"{description}.pdf")
    for target, value in (account("Bank"), -amount), (account(path), amount):
        split = Split(book)
        split.SetParent(payment)
        split.SetAccount(target)
        split.SetValue(GncNumeric(value))
        split.SetAmount(GncNumeric(value))
    payment.CommitEdit()


def payments():
    splits = (split for each in root.get_descendants() for split in each.GetSplitList())
    return {split.parent.GetDescription(): split.parent for split in splits}


def move_share(description, path, amount):
    """Book a part of a payment to another account."""
    payment = payments()[description]
    payment.BeginEdit()
    cost, share = max(payment.GetSplitList(), key=lambda each: each.GetValue().to_double()), Split(book)
    share.SetParent(payment)
    share.SetAccount(account(path))
    for split, value in (cost, int(cost.GetValue().to_double()) - amount), (share, amount):
        split.SetValue(GncNumeric(value))
        split.SetAmount(GncNumeric(value))
    payment.CommitEdit()


def add_customer(number, name):
    Customer(book, number, euro, name)


def check_and_repair():
    """Any repair shows in the view, as an account named Orphan or Imbalance."""
    engine = ctypes.CDLL("libgnc-engine.so")  # the bindings have loaded it, but leave out these functions
    show_progress = ctypes.CFUNCTYPE(None, ctypes.c_char_p, ctypes.c_double)(lambda *_: None)
    for scrub in engine.xaccAccountTreeScrubOrphans, engine.xaccAccountTreeScrubImbalance:
        scrub(ctypes.c_void_p(int(root.instance)), show_progress)


exec(sys.stdin.read())
accounts = root.get_descendants()
view = {
    "balances": sorted([each.get_full_name(), each.GetBalance().to_double()] for each in accounts),
    "account_notes": {each.GetName(): each.GetNotes() for each in accounts if each.GetNotes()},
    "payments": {description: [each.GetNum(), each.GetDocLink()] for description, each in payments().items()},
}
session.save()
session.end()
print(json.dumps(view))
