"""A desktop notes app that syncs between your devices: `python notes_tk.py [FOLDER]`.

On first start it asks for an invite, which "Pair…" shows on an existing device. The node runs on its own thread and
posts callbacks to a `CallQueue`, which a Tk timer drains.
"""

import sys
import tkinter as tk
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from threading import Thread
from tkinter import messagebox, ttk
from typing import Unpack

from meshnode import BlockingNode, BlockingTable, CallQueue, Home, MeshError, Settings


@dataclass
class Note:
    """A row of `notes`. A field can be None if one device deleted the note while another edited it."""

    id: str
    title: str | None = ""
    text: str | None = ""


class Window(tk.Tk):
    """The main window: note list, editor and status line."""

    node: BlockingNode
    notes: BlockingTable[Note]

    def __init__(self, home: Path, **settings: Unpack[Settings]) -> None:
        super().__init__()
        self.title("Notes")
        ttk.Style(self).theme_use("clam")
        self.calls = CallQueue()
        self.open = partial(BlockingNode.open, home, deliver=self.calls.put, **settings)
        self.shown: Note | None = None  # the note loaded in the editor
        self.lay_out()
        self.run_callbacks()
        if Home(home).founded:
            self.begin(self.open())
        else:
            Welcome(self)

    def lay_out(self) -> None:
        foot = ttk.Frame(self, padding=6)
        foot.pack(side="bottom", fill="x")
        self.message = ttk.Label(foot)
        self.message.pack(side="left")
        self.conflicts_button = ttk.Button(foot, command=lambda: Conflict(self))
        self.conflicts_button.pack(side="right")
        side, editor = ttk.Frame(self, padding=6), ttk.Frame(self, padding=6)
        side.pack(side="left", fill="y")
        editor.pack(side="left", fill="both", expand=True)
        self.list = ttk.Treeview(side, show="tree", selectmode="browse")
        self.list.pack(fill="both", expand=True)
        self.list.bind("<<TreeviewSelect>>", lambda _: self.fill())
        for text, command in (("New", self.add), ("Delete", self.delete), ("Pair…", lambda: Pairing(self))):
            ttk.Button(side, text=text, width=8, command=command).pack(side="left", pady=(6, 0))
        self.heading = ttk.Entry(editor, font="TkHeadingFont")
        self.heading.pack(fill="x", pady=(0, 6))
        self.text = tk.Text(editor, wrap="word", font="TkTextFont", relief="flat", padx=6, pady=6, width=60, height=20)
        self.text.pack(fill="both", expand=True)
        self.bind("<KeyRelease>", lambda _: self.save())

    def begin(self, node: BlockingNode) -> None:
        self.node, self.notes = node, node.table("notes", Note).create(key="id")
        node.on_live(self.show, "SELECT id, title, text FROM notes ORDER BY title, id", row=Note)
        self.show_state()

    def run_callbacks(self) -> None:
        """Run the node's pending callbacks every 20 ms."""
        self.after(20, self.run_callbacks)
        self.calls.run()

    def show_state(self) -> None:
        self.after(500, self.show_state)
        linked = ", ".join(peer.name for peer in self.node.peers() if peer.linked)
        self.message.config(text=f"connected to {linked}" if linked else "not connected")
        count = len(self.node.conflicts())
        self.conflicts_button.config(text=f"Conflicts: {count}", state="normal" if count else "disabled")

    def report_callback_exception(self, kind: type[BaseException], error: BaseException, trace: object) -> None:
        """Show an error from a callback in a dialog."""
        if isinstance(error, MeshError):
            messagebox.showerror("Notes", error.text, detail=str(error))
        else:
            messagebox.showerror("Notes", str(error))

    def show(self, notes: list[Note]) -> None:
        """Refresh the list. The selected note is read again, since it may be newer than this result."""
        chosen = [note for each in self.list.selection() if (note := self.notes.get(each))]
        self.list.delete(*self.list.get_children())
        for note in {note.id: note for note in [*notes, *chosen]}.values():
            self.list.insert("", "end", note.id, text=note.title or "(untitled)")
        self.list.selection_set([note.id for note in chosen])
        self.fill()

    def fill(self) -> None:
        """Update only the fields that changed, so that the cursor stays in place in the others."""
        chosen = self.list.selection()
        self.shown = self.notes.get(chosen[0]) if chosen else None
        note = self.shown or Note("")
        if self.heading.get() != (note.title or ""):
            self.heading.delete(0, "end")
            self.heading.insert(0, note.title or "")
        if self.text.get("1.0", "end-1c") != (note.text or ""):
            self.text.replace("1.0", "end-1c", note.text or "")

    def save(self) -> None:
        """Save only the edited fields, which preserves concurrent edits to the others."""
        fields = {"title": self.heading.get(), "text": self.text.get("1.0", "end-1c")}
        if self.shown:
            edited = {name: text for name, text in fields.items() if text != (getattr(self.shown, name) or "")}
            if edited:
                self.notes.patch(self.shown.id, base=self.shown, **edited)
                self.shown = self.notes.get(self.shown.id)

    def add(self) -> None:
        note = Note(uuid.uuid4().hex)
        self.notes.upsert(note)
        self.list.insert("", "end", note.id)
        self.list.selection_set(note.id)
        self.heading.focus_set()

    def delete(self) -> None:
        for chosen in self.list.selection():
            self.notes.delete(chosen)


class Sheet(ttk.Frame):
    """A panel that covers the list and the editor until it is closed."""

    def __init__(self, window: Window, text: str) -> None:
        super().__init__(window, padding=40)
        self.place(relwidth=1, relheight=1, height=-40)
        self.window, self.message = window, ttk.Label(self, text=text, wraplength=600)
        self.message.pack(anchor="w", pady=12)

    def add_button(self, text: str, command: Callable[[], object]) -> None:
        ttk.Button(self, text=text, command=command).pack(anchor="w", pady=4)

    def show_message(self, text: str) -> None:
        self.message.config(text=text)


class Welcome(Sheet):
    """The first-run screen."""

    def __init__(self, window: Window) -> None:
        super().__init__(window, "Paste an invite from another device, or leave this empty on your first device.")
        self.invite = ttk.Entry(self)
        self.invite.pack(fill="x", pady=4)
        self.add_button("Begin", lambda: Thread(target=self.open, args=[self.invite.get()], daemon=True).start())

    def open(self, invite: str) -> None:
        """Open the node. Runs on a thread, so that the window stays responsive while joining."""
        try:
            node = self.window.open(invite=invite.strip())
        except MeshError as error:
            self.window.calls.put(partial(self.show_message, error.text))
        else:
            self.window.calls.put(self.destroy)
            self.window.calls.put(partial(self.window.begin, node))


class Pairing(Sheet):
    """Shows an invite for one device. The status line reports when it connects."""

    def __init__(self, window: Window) -> None:
        super().__init__(window, "Paste this on the other device. Keep it secret: anyone who has it can join.")
        self.invite = ttk.Entry(self)
        self.invite.insert(0, window.node.invite().invite)
        self.invite.pack(fill="x", pady=4)
        self.add_button("Close", self.destroy)


class Conflict(Sheet):
    """Lets the user choose between two concurrent edits."""

    def __init__(self, window: Window) -> None:
        conflict = window.node.conflicts()[0]
        super().__init__(window, f"Two devices edited the {conflict.column or 'note'}. Keep which version?")
        for side in (conflict.ours, conflict.theirs):
            value = str(side.value or "nothing")[:60]
            self.add_button(f"{side.name}: {value}", partial(self.choose, conflict.id, side.site))
        self.add_button("Later", self.destroy)

    def choose(self, conflict: str, site: str) -> None:
        self.window.node.settle_conflicts([conflict], prefer=site)
        self.destroy()


if __name__ == "__main__":
    Window(Path(sys.argv[1] if len(sys.argv) > 1 else "notes")).mainloop()  # the node closes at exit
