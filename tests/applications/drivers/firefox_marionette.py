"""Add a bookmark in Firefox for each line of stdin, run its database maintenance, quit, and print what it saw."""

import json
import subprocess
import sys
from pathlib import Path

from marionette_driver.marionette import Marionette

SCRIPT = """
const [titles, finish] = arguments;
const load = name => ChromeUtils.importESModule(`resource://gre/modules/${name}.sys.mjs`)[name];
const places = load("PlacesUtils");
(async () => {
    for (const title of titles) {
        const url = Services.io.newURI(`https://example.org/${title}`);
        await places.bookmarks.insert({parentGuid: places.bookmarks.unfiledGuid, url, title});
        const icon = "data:image/svg+xml," + encodeURIComponent('<svg xmlns="http://www.w3.org/2000/svg"/>');
        await places.favicons.setFaviconForPage(url, Services.io.newURI(`${url.spec}.svg`), Services.io.newURI(icon));
    }
    const bookmarks = [], icons = [];
    await places.bookmarks.fetch({parentGuid: places.bookmarks.unfiledGuid}, each => bookmarks.push(each));
    for (const each of bookmarks) {
        icons.push((await places.favicons.getFaviconForPage(each.url.URI))?.uri.spec);
    }
    const integrity = await load("PlacesDBUtils").checkIntegrity().catch(String);
    return {bookmarks: bookmarks.map(each => each.title), icons, integrity};
})().then(finish, error => finish({error: String(error)}));
"""

profile = Path(sys.argv[1]).parent
profile.mkdir(exist_ok=True)
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)  # in the test's network namespace
command = ["firefox-esr", "--headless", "--marionette", "--remote-allow-system-access", "--profile", profile]
with subprocess.Popen(command, stdout=sys.stderr):
    client = Marionette(host="127.0.0.1")
    client.start_session()
    client.set_context(client.CONTEXT_CHROME)
    seen = client.execute_async_script(SCRIPT, [sys.stdin.read().splitlines()])
    client.execute_script("Services.startup.quit(Services.startup.eAttemptQuit)")
print(json.dumps(seen))
