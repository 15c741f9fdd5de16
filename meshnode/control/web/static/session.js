// Pages are under a secret path that changes when the node starts again. The latest one is kept in localStorage, which
// unlike a cookie is private to this port, so that bookmarks and older tabs can follow it.
"use strict";

// Open the same page under the latest path, if this browser is signed in there.
function resumeSession() {
  const root = localStorage.getItem("meshnode-root");
  if (!root) return;
  const page = root + location.pathname.replace(/^\/~[^/]*/, "") + location.search;
  fetch(page, { method: "HEAD", cache: "no-store" })
    .then((answer) => { if (answer.ok) location.replace(page); }, () => {});
}

// Only a page that was served with a session has a live stream.
if (document.body.hasAttribute("sse-connect")) {
  localStorage.setItem("meshnode-root", "/" + location.pathname.split("/")[1]);
} else {
  resumeSession();
}
