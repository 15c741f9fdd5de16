"""The dashboard: server-rendered pages for the local browser, updated by server-sent events.

To add or extend a page:

1. Declare a `Page` in `pages/NAME.py`, `under` one of the five tabs, and list it in `pages/__init__.py`, which defines
   the navigation, routes and shortcuts. `templates/pages/NAME.html` extends `shell.html` and fills the block `main`;
   extra styles go in `head`. Outside the Advanced tab, write device and change, not member and event.
2. Declare each live part as a `Fragment` with a template `fragments/NAME.html`, and include it inside
   `{% call live("NAME") %}`. It is rendered again on its `RefreshTrigger`s and sent if it changed, at most twice a
   second. Its `context(web, query)` always receives the page's query, so keep filters and page numbers in the URL.
   Use paged `web.operations` or the cached `web.reads`. Static variables come from `Page.context`. An undefined
   variable is an error, and a variable must not share its name with an imported macro.
3. List each action in `Page.actions`. It calls one operation and `action_response`. A MeshError is displayed
   automatically. Use the macro `form`, or `confirmed` for irreversible actions; both work without JavaScript.
4. Pass untrusted text through the filter `shown` inside `<bdi>`, or the macros `long` and `site`. Pass the node's
   messages through `message`, which replaces the commands, flags and settings in backquotes with the controls in
   `display/controls.py`. Never use `| safe`. The Content Security Policy in `guard.py` blocks `style=`, `on…=` and
   inline scripts.
5. Give each row, `details` and input a stable `id`, so that updates preserve focus and expansion. Add `data-keeps` to
   elements that updates must skip, such as forms. If an action removes list items, give the list an `id` and
   `data-list` and its items `tabindex="-1"`, so that focus moves to the next item.
6. Use the macros `table`, `cell`, `empty`, `when` and `badge`, or `about` with `RefreshTrigger.COARSE` for coarse
   times. Take colours from the tokens in `app.css`, which have enough contrast in both themes. Never rely on colour
   alone.
7. Test with `tests/support/dashboard.py`: `visiting` fails on any browser error or request to another host,
   `violations` audits accessibility and `overflows` checks the width. Cover 360 and 1,600 pixels, both themes and
   keyboard use.

`static/vendor` contains unmodified copies of htmx 2.0.11, htmx-ext-sse 2.2.4 and idiomorph 0.8.0 with their licences.
"""
