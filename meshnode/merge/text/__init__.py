"""Three-way merge of text, in which every line keeps its identity.

`outline` splits a text into lines, and `pairing` finds which line of the ancestor each line of a side was. `lines`
merges their content and `order` their places. Where both sides have edited a line, `words` merges it.

No person reviews the result. A wrong merge would go unnoticed, whereas a conflict keeps both texts, so every doubtful
case raises UnmergeableError.

| Term   | Meaning                                                                             |
|--------|-------------------------------------------------------------------------------------|
| side   | One of the two edited texts                                                         |
| id     | A line's index in the ancestor, or a higher number if a side has added it           |
| shared | Of a line: both sides still have it                                                 |
| run    | Consecutive lines that one side has added                                           |
| gap    | The blank lines between two lines. They have no identity, so they belong to neither |
| parent | The heading, label or less indented line that a line is under                       |
"""

from meshnode.merge.text.lines import merge_text, only_adds_lines

__all__ = ["merge_text", "only_adds_lines"]
