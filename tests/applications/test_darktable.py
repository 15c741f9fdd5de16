"""darktable's library on two devices with different photo folders, through its Lua API and its exports."""

import sqlite3
import struct
from contextlib import closing

import pytest
from support.applications import (
    IN_DEBIAN,
    ISOLATED,
    Device,
    adopt,
    adopt_whole,
    agreed,
    apart,
    assert_settled,
    new_and_used,
    sync,
    two_devices,
)

# A style that raises the exposure by one stop
BRIGHTER = f"""<?xml version="1.0"?><darktable_style version="1.0"><info><name>brighter</name></info><style><plugin>
<num>0</num><module>6</module><operation>exposure</operation><enabled>1</enabled><multi_priority>0</multi_priority>
<op_params>{struct.pack("<i4fi", 0, 0, 1, 50, -4, 0).hex()}</op_params></plugin></style></darktable_style>"""
# Gray photos, each with its camera in the EXIF data
WRITE_PHOTOS = """
from PIL import Image, ExifTags
for name, model in dict(one="Phone", two="Phone", own="Phone", gone="D700", late="D700", both="Z6", new="Z6").items():
    exif = Image.Exif()
    exif.update({ExifTags.Base.Make: "Nikon", ExifTags.Base.Model: model})
    exif[ExifTags.IFD.Exif] = {ExifTags.Base.DateTimeOriginal: "2020:01:01 00:00:00", ExifTags.Base.LensModel: model}
    Image.new("RGB", (32, 32), (124, 124, 124)).save(f"Pictures/{name}.jpg", exif=exif)
"""


class Darktable(Device):
    database = ".config/darktable/library.db"
    companions = (".config/darktable/data.db",)
    roots = (("photos", "Pictures"),)
    driver = "darktable_lua.py"
    interpreter = (*ISOLATED, *IN_DEBIAN, "/usr/bin/python3")


@pytest.fixture
async def devices(tmp_path):
    async with two_devices(tmp_path, Darktable) as pair:
        for device in pair:
            (device.folder / "brighter.dtstyle").write_text(BRIGHTER.replace("\n", ""))
            (device.folder / "Pictures").mkdir()
            await device.run(*IN_DEBIAN, "/usr/bin/python3", "-c", WRITE_PHOTOS)
        yield pair


@new_and_used
async def test_both_devices_export_the_same_edits_from_their_own_folders(devices, used):
    a, b = devices
    await a.do('photo("one").title = "First"', 'photo("two")', 'photo("gone")')
    await b.do(*['photo("own").title = "Mine"', 'photo("two")'] * used)
    await adopt(a, b, used=used)

    async with apart(a, b):
        await a.do('photo("one").rating = 4', 'photo("both").red = true', 'photo("gone"):delete()')
        edited = await b.do(
            'dt.styles.import("brighter.dtstyle")',
            'photo("one"):apply_style(dt.styles[1])',
            'photo("one").title = "Bright"',
            'photo("both").title = "Twice"',
            'photo("new")',  # from a camera that both devices see for the first time
            'photo("late")',  # from the camera whose last photo the other device deletes
        )

    brighter = next(each[-1] for each in edited if each[0] == "one.jpg")  # it differs between versions
    assert float(brighter) > 0.6
    assert await agreed(a, b) == [
        ["both.jpg", "Z6", "1", "Twice", "true", "0.49"],
        ["late.jpg", "D700", "1", "", "false", "0.49"],
        ["new.jpg", "Z6", "1", "", "false", "0.49"],
        ["one.jpg", "Phone", "4", "Bright", "false", brighter],
        *[["own.jpg", "Phone", "1", "Mine", "false", "0.49"]] * used,
        ["two.jpg", "Phone", "1", "", "false", "0.49"],
    ]
    await assert_settled(a, b)
    with closing(sqlite3.connect(b.file)) as db:
        for (table,) in db.execute("SELECT name FROM sqlite_master WHERE name IN ('models', 'lens')"):  # since 4.6
            assert db.execute(f"SELECT name FROM {table} ORDER BY 1").fetchall() == [("D700",), ("Phone",), ("Z6",)]


async def test_tags_stay_on_their_photos_when_both_databases_sync_whole(devices):
    a, b = devices
    shared = f'pictures = "{a.folder}/Pictures/"'  # a whole file has the same paths on every device

    async def tag(device, photo, name):
        await device.do(shared, f'photo("{photo}"):attach_tag(dt.tags.create("{name}"))')

    await tag(a, "one", "keep")
    await adopt_whole(a, b)
    await tag(b, "two", "discard")
    await sync(b, a)
    await a.do(shared)
    await sync(a, b)
    async with apart(a, b):
        await tag(a, "new", "print")
        await b.do(shared)  # only looks

    with closing(sqlite3.connect(b.file)) as db:
        db.execute("ATTACH ? AS data", (str(b.folder / b.companions[0]),))
        tagged = db.execute("""SELECT filename, name FROM tagged_images JOIN images ON images.id = imgid
            JOIN tags ON tags.id = tagid WHERE name NOT LIKE 'darktable|%' ORDER BY 1""").fetchall()
    assert tagged == [("new.jpg", "print"), ("one.jpg", "keep"), ("two.jpg", "discard")]
    await assert_settled(a, b)
