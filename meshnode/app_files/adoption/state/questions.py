"""The questions that pause an adopted file, each with the flags that answer it."""

import shlex
from collections.abc import Iterable, Sequence

from meshnode.app_files.sqlite.undeclared import Suspect
from meshnode.errors import UsageError
from meshnode.model.problems import Problem, Remedy
from meshnode.store.tables.adopted_files import Existing, Question


class QuestionError(UsageError):
    """The file cannot sync until the user has decided something."""

    def __init__(self, problem: Problem | str, question: Question, suspects: Sequence[Suspect] = ()) -> None:
        super().__init__(problem)
        self.question = question
        self.suspects = suspects


def _ask(question: Question, text: str, answers: str, suspects: Sequence[Suspect] = ()) -> QuestionError:
    """Ask a question that the dashboard has a form for. `answers` are for a terminal."""
    remedy = Remedy("adopt", after=f"again {answers}")
    return QuestionError(Problem(f"question-{question}", text, remedy), question, suspects)


def about_existing_rows(evidence: str, existing: Existing) -> QuestionError:
    """Ask how a file's rows relate to the mesh's. `evidence` says why that is in doubt."""
    answers = [
        "`--existing replace` if the file is new and should get the mesh's rows",
        "`--existing copy` if it is an older copy of the same data",
        "`--existing merge` if it was used separately",
    ]
    if existing is Existing.UNIDENTIFIED:  # the path has synced before, but this file is not recognized
        evidence = f"this may not be the file that synced before, and {evidence}"
        answers.insert(0, "`--existing edited` if it is that file with later changes")
    return _ask(Question.EXISTING, evidence, f"with {', '.join(answers[:-1])}, or {answers[-1]}")


def about_table_clash(tables: Sequence[str]) -> QuestionError:
    text = (
        f"this device and another have each created {', '.join(map(repr, tables))}, perhaps for different things. If "
        "so, export that data here, remove it with the application, and add it again after syncing. If they "
        f"mean the same, run `meshnode adopt` again with {flags('--table', tables)}"
    )
    return QuestionError(text, Question.TABLE)


def about_table_named_by_id(table: str, parent: str) -> QuestionError:
    """Ask the user to drop a run-time table that the application would no longer find after a merge."""
    text = (
        f"table {table!r} seems to be named after a row of {parent!r}, which a merge would give another id: export its "
        "data, remove it with the application, and add it again after syncing, or keep it local"
    )
    remedy = Remedy("adopt", after=f"again with {flags('--local', [table])}")
    return QuestionError(Problem("table-named-by-id", text, remedy), Question.NONE)


def about_renewed_table(table: str) -> QuestionError:
    text = (
        f"another device has replaced table {table!r} with a new one, and this device may not sign its changes to the "
        "old one, or has not accepted the profile's `create`: remove the table with the application"
    )
    return QuestionError(text, Question.NONE)


def about_second_root(table: str) -> QuestionError:
    text = (
        f"the file and the mesh each have one root row in table {table!r}, and merging would give every device both, "
        "which the application may not be able to open"
    )
    answers = (
        "with `--existing replace` to take the mesh's rows and keep this file's only as a backup, or with "
        f"{flags('--local', [table])} if each device can have its own. If the table may have several such rows, add or "
        "change one and run `meshnode adopt` again"
    )
    return _ask(Question.ROOT, text, answers)


def about_references(table: str, suspects: Sequence[Suspect]) -> QuestionError:
    """Ask about every undeclared reference of a file at once, because a row of `table` is about to lose its key."""
    likely = flags("--reference", (f"{each.name}={each.likely}" for each in suspects))
    evidence = "; ".join(f"{each.name}: {each.evidence}" for each in suspects)
    text = (
        f"a row of table {table!r} must be hidden, merged or renumbered, and columns without a foreign key may refer "
        "to it"
    )
    answers = f"and name the table that each refers to, or nothing if it is no reference. The likely answer is {likely}"
    return _ask(Question.REFERENCES, text, f"{answers}. The evidence is {evidence}", suspects)


def about_missing_rows(table: str, missing: int, total: int) -> QuestionError:
    answers = "with `--missing delete` to delete them on every device, or with `--missing restore` to put them back"
    return _ask(Question.MISSING, f"table {table!r} was rebuilt without {missing} of its {total} rows", answers)


def about_folder(root: str) -> QuestionError:
    text = f"the root {root!r} has no folder on this device, so the application would not find other devices' files"
    remedy = Remedy("adopt", after=f"again with {flags('--root', [f'{root}=DIR'])}")
    return QuestionError(Problem("question-folder", text, remedy, data={"root": root}), Question.FOLDER)


def flags(flag: str, values: Iterable[str]) -> str:
    """Format a repeated flag so that it can be pasted into a shell."""
    return f"`{' '.join(f'{flag} {shlex.quote(value)}' for value in values)}`"
