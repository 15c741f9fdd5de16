"""Write a mesh of two homes and their sync folder. `generate.py` archives it."""

from support.damage import execute

from compat.builds import SYNC_FOLDER_FORMAT, Device, releases_since, until
from compat.full_home import sync

COMMITS = releases_since(SYNC_FOLDER_FORMAT)
COLUMNS = ("--column", "title:TEXT", "--column", "stock:INTEGER", "--merge", "stock=sum")


def write(folder, build):
    """Write concurrent edits of one row. That of `laptop` is in the sync folder, and that of `desk` is unsent."""
    desk, laptop, shared = Device(folder / "desk", build), Device(folder / "laptop", build), folder / "shared"
    desk.run("init", "--name", "desk")
    desk.run("table", "add", "items", "--key", "id:TEXT", *COLUMNS)
    desk.run("put", "items", "id=1", "title=Milk", "stock:=10")
    with desk.running():
        laptop.run("join", desk.json("invite")["invite"], "--yes", "--name", "laptop")
    sync(desk, laptop)
    for device, stock in ((desk, 11), (laptop, 12)):
        execute(device.home / "meshnode.db", "DELETE FROM meshnode_addresses")  # other programs may use those ports
        device.run("put", "items", "id=1", f"title={device.home.name}", f"stock:={stock}")
    shared.mkdir()
    laptop.run("config", "set", "sync_folder", shared)
    with laptop.running():
        until(lambda: any(path.is_file() for path in shared.rglob("*")))
    return {}
