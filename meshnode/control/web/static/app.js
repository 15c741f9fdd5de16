// Behaviour beyond htmx: connection status, keyboard shortcuts, the theme, and preserving state across updates.
(function () {
  "use strict";
  const root = document.documentElement;
  const all = (selector) => document.querySelectorAll(selector);
  const one = (selector) => document.querySelector(selector);

  // A morph preserves expanded sections, focused inputs and buttons with a request in flight.
  // `ignoreActiveValue` is unsuitable: it would keep a focused button's old label after its action changed.
  Idiomorph.defaults.callbacks.beforeAttributeUpdated = function (name, node) {
    if (name === "open") return !(node.nodeName === "DETAILS" || node.nodeName === "DIALOG");
    // A kept part is morphed only once its stored value has changed, and then even a focused input must follow.
    if (name === "value" || name === "checked") return node !== document.activeElement || node.matches("[data-keeps] *");
    if (name === "selected") return !node.closest("select:focus");
    if (name === "disabled" || name === "data-disabled-by-htmx") return !node.hasAttribute("data-disabled-by-htmx");
    return true;
  };

  Idiomorph.defaults.callbacks.beforeNodeMorphed = function (old) {
    if (old.dataset && old.dataset.keeps === "while-open") return !old.open;
    return !(old.dataset && "keeps" in old.dataset); // forms in progress and their responses
  };

  // Remove an invite once it is no longer open, and before the page enters the back/forward cache.
  function hide(spent) {
    all("[data-secret]").forEach((each) => { if (spent(each.dataset.secret)) each.remove(); });
  }
  document.addEventListener("htmx:sseMessage", () => hide((id) => {
    const line = document.getElementById("invite-" + id);
    return line && line.dataset.state !== "open";
  }));
  window.addEventListener("pagehide", () => hide(() => true));

  function copy(button) {
    const source = document.getElementById(button.dataset.copies);
    getSelection().selectAllChildren(source); // allows Ctrl+C if clipboard access is denied
    navigator.clipboard.writeText(source.textContent.trim()).then(
      () => { button.textContent = "Copied"; },
      () => { button.textContent = "Press Ctrl+C"; });
    setTimeout(() => { button.textContent = "Copy"; }, 3000);
  }

  // A restart on a new port gives two reasons to reload, and a second reload would cancel the first.
  let reloading = false;
  function reloadOnce() {
    if (!reloading) location.reload();
    reloading = true;
  }

  // Report a lost stream at once. Close it in hidden tabs, since browsers allow few connections per host.
  const HIDDEN_MS = 20000;
  let source = null;
  let resting = false;
  let timer = 0;
  let over = false;
  htmx.createEventSource = function (url) {
    if (over) return source; // the session ended, so do not reconnect
    source = new EventSource(url);
    source.addEventListener("ended", ended);
    source.addEventListener("moved", reloadOnce); // the former port leads to the new one
    return source;
  };
  function clock(at) { // match the server's format: 24-hour time with UTC offset
    const text = at.toLocaleTimeString("en-GB", { timeZoneName: "shortOffset" });
    return text.replace("GMT", "UTC");
  }
  function ended() {
    over = true;
    source.close();
    connected(true);
    one("[data-ended]").hidden = false;
    root.toggleAttribute("data-stale", true);
  }
  // EventSource hides the HTTP status, so request the page to learn it.
  function whyLost() {
    fetch(location.pathname, { method: "HEAD", cache: "no-store" })
      .then((answer) => { if (answer.status === 403) ended(); }, () => {});
  }
  // Reload on focus if this browser has since signed in again at the same address.
  function revive() {
    if (over && !document.hidden) resumeSession();
  }
  window.addEventListener("focus", revive);
  function connected(is) {
    const lost = one("[data-lost]");
    if (!lost || lost.hidden === is) return;
    one("[data-lost-since]").textContent = is ? "" : "Last updated at " + clock(new Date()) + ".";
    lost.hidden = is;
    root.toggleAttribute("data-stale", !is);
  }
  document.addEventListener("htmx:sseOpen", () => { resting = false; connected(true); });
  // After a restart, the form must show the settings that are now in effect.
  document.addEventListener("htmx:afterRequest", ({ detail }) => {
    if (!detail.pathInfo.requestPath.endsWith("/settings/restart") || detail.xhr.status !== 200) return;
    document.addEventListener("htmx:sseOpen", reloadOnce);
  });
  document.addEventListener("htmx:sseError", () => {
    if (resting || over) return;
    connected(false);
    if (source.readyState === EventSource.CLOSED) whyLost();
  });
  document.addEventListener("visibilitychange", () => {
    clearTimeout(timer);
    revive();
    if (document.hidden) {
      timer = setTimeout(() => { if (source) { resting = true; source.close(); } }, HIDDEN_MS);
    } else if (resting && source) {
      source.dispatchEvent(new Event("error")); // the extension opens a new one
    }
  });

  // Restore focus to a button after its request. If the focused element was removed, focus the list item that took its
  // place, or else the page.
  let held = null;
  function hold(target) {
    const item = target.closest("[data-list] > *");
    held = { target: target, item: item, list: item ? item.parentElement.id : "", at: 0 };
    place();
  }
  function place() {
    if (held && held.item && held.item.isConnected) held.at = Array.from(held.item.parentElement.children).indexOf(held.item);
  }
  function regain() {
    if (!held || document.activeElement !== document.body) return;
    const { target, item, list, at } = held;
    if (target.isConnected && target.disabled) return; // an action is under way
    const left = list ? Array.from((document.getElementById(list) || document.createElement("ul")).children) : [];
    const same = target.isConnected ? target : target.id && document.getElementById(target.id);
    const next = same || (item && item.isConnected ? item : left[Math.min(at, left.length - 1)]) || one("#main");
    next.focus({ preventScroll: next === same });
  }
  document.addEventListener("focusin", (event) => hold(event.target));
  document.addEventListener("pointerdown", (event) => { if (!event.target.closest("button, a, summary, input")) held = null; });
  document.addEventListener("htmx:sseBeforeMessage", place);
  document.addEventListener("htmx:sseMessage", regain);
  document.addEventListener("htmx:afterRequest", () => setTimeout(regain, 0));

  // Success messages go stale, so remove them after a while unless they are hovered or the tab is hidden.
  const PASSES_MS = 20000;
  let passing = 0;
  function pass() {
    clearTimeout(passing);
    passing = setTimeout(() => {
      const message = one("#said [data-passes]");
      if (message && (document.hidden || message.matches(":hover"))) pass(); else if (message) message.remove();
    }, PASSES_MS);
  }
  document.addEventListener("htmx:afterRequest", pass);

  // The last action's error must not stay on screen during the next one, which may take long.
  document.addEventListener("htmx:beforeRequest", (event) => {
    if (event.detail.target.id === "said") all("#said .note-bad").forEach((each) => each.remove());
  });

  // Remove what a successful action has made obsolete, such as its preview. htmx counts error pages as successful here.
  document.addEventListener("htmx:afterRequest", (event) => {
    const done = document.getElementById(event.detail.elt.dataset.done || "");
    if (done && event.detail.xhr.status === 200) done.remove();
  });

  // Offer completions for a path once typing pauses. Options are built from text, so a name is never markup.
  let completing = 0;
  document.addEventListener("input", ({ target }) => {
    if (!target.dataset.completes) return;
    const typed = target.value;
    clearTimeout(completing);
    completing = setTimeout(() => {
      fetch(target.dataset.completes + "?" + new URLSearchParams({ typed }))
        .then((answer) => answer.json())
        .then((paths) => { if (target.value === typed) target.list.replaceChildren(...paths.map((each) => new Option("", each))); })
        .catch(() => {}); // the page already reports a lost node
    }, 120);
  });

  // The theme follows the system unless overridden. A cookie lets the server render the next page with it.
  const THEMES = ["auto", "light", "dark"];
  function theme(next) {
    if (next === "auto") delete root.dataset.theme; else root.dataset.theme = next;
    all("[data-says=theme]").forEach((each) => { each.textContent = next; });
  }
  function chooseTheme() {
    const next = THEMES[(THEMES.indexOf(root.dataset.theme || "auto") + 1) % THEMES.length];
    document.cookie = "meshnode-theme=" + next + "; path=/; samesite=strict; max-age=" + (next === "auto" ? 0 : 31536000);
    theme(next);
  }

  // Shortcuts: g and a letter opens a page, ? lists them. They can be disabled (WCAG 2.1.4).
  const OFF = "meshnode-keys-off";
  let leading = false;
  function typing(target) {
    return target.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(target.nodeName);
  }
  function keys(event) {
    if (event.ctrlKey || event.metaKey || event.altKey || typing(event.target)) return;
    if (localStorage.getItem(OFF)) return;
    if (event.key === "?") { event.preventDefault(); one("[data-keys]").showModal(); return; }
    if (leading) {
      leading = false;
      const link = Array.from(all("[data-key]")).find((each) => each.dataset.key === event.key);
      if (link) { event.preventDefault(); link.click(); }
    } else {
      leading = event.key === "g";
      setTimeout(() => { leading = false; }, 1500);
    }
  }

  document.addEventListener("keydown", keys);
  document.addEventListener("click", (event) => {
    const button = event.target.closest("[data-does]");
    if (!button) return;
    if (button.dataset.does === "theme") chooseTheme();
    if (button.dataset.does === "copy") copy(button);
    if (button.dataset.does === "keys") one("[data-keys]").showModal();
  });
  document.addEventListener("change", (event) => {
    if (event.target.dataset.does !== "keys-off") return;
    if (event.target.checked) localStorage.setItem(OFF, "1"); else localStorage.removeItem(OFF);
  });
  theme(root.dataset.theme || "auto");
  all("[data-does=theme],[data-does=keys]").forEach((each) => { each.hidden = false; });
  if (matchMedia("(min-width: 721px)").matches) all("[data-open-if-wide]").forEach((each) => { each.open = true; });
  const off = one("[data-does=keys-off]");
  if (off) off.checked = Boolean(localStorage.getItem(OFF));
})();
