"""Run Lua statements from stdin in darktable. Print each photo's camera, rating, title, red label and brightness."""

import json
import sys
from pathlib import Path

import x11

LUA = """
package.cpath = "%s"
local dt = require("darktable")("--disable-opencl", "--conf", "write_sidecar_files=never")
local pictures = os.getenv("HOME") .. "/Pictures/"
local function photo(name) return dt.database.import(pictures .. name .. ".jpg") end
local function render(image)
    dt.new_format("pfm"):write_image(image, "rendered.pfm")
    local pixels = io.open("rendered.pfm", "rb"):read("a")
    return string.unpack("<f", pixels, #pixels - 3)
end
%s
for _, image in ipairs(dt.database) do
    assert(image.path .. "/" == pictures and image.group_leader == image)
    local brightness = string.format("%%.2f", render(image))
    print("photo", image.filename, image.exif_model, image.rating, image.title, image.red, brightness)
end
"""

library = next(Path("/usr/lib").glob("*/darktable")) / "lib?.so"
with x11.running("lua5.4", "-e", LUA % (library, sys.stdin.read())):
    pass
for lock in Path(sys.argv[1]).parent.glob("*.lock"):  # the library leaves them, and the next run has the same pid
    lock.unlink()
print(
    json.dumps(sorted(line.split("\t")[1:] for line in x11.LOG.read_text().splitlines() if line.startswith("photo\t")))
)
