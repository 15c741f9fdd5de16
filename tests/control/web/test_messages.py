"""How the node's messages read in the dashboard."""

import pytest

from meshnode.app_files.adoption.state import questions
from meshnode.control.web.display.messages import format_message, format_remedy
from meshnode.control.web.rendering import named_home
from meshnode.model.problems import Remedy, as_problem


def test_backquotes_make_code_and_never_markup():
    assert (
        format_message("run `meshnode up <x>` & `y`") == "run <code>meshnode up &lt;x&gt;</code> &amp; <code>y</code>"
    )
    assert format_message("one ` <b>") == "one ` &lt;b&gt;"
    assert format_message("<i> `meshnode check <b>` <u>") == "&lt;i&gt; <code>meshnode check &lt;b&gt;</code> &lt;u&gt;"


def test_commands_include_a_non_default_home():
    assert format_message("`meshnode up` & `id`", home="/srv/a b") == (
        "<code>meshnode --home &#39;/srv/a b&#39; up</code> &amp; <code>id</code>"
    )
    assert format_message("`meshnode check` here, `meshnode join --iroh` there", home="/x") == (
        "<code>meshnode --home /x check</code> here, <code>meshnode join --iroh</code> there"
    )
    assert (named_home("/x", "/x"), named_home("/x", "/y")) == ("", "/x")


def test_a_remedy_is_a_button_or_else_a_command():
    assert format_remedy(Remedy("conflicts", "see")) == ' <a class="button remedy" href="/conflicts">Open Conflicts</a>'
    assert (
        format_remedy(Remedy("up", "start it with"), home="/x") == " Start it with <code>meshnode --home /x up</code>."
    )
    assert format_remedy(None) == ""


def test_a_command_links_to_its_page_and_the_words_stay():
    assert format_message("table 'other members': see `meshnode notices`") == (
        'table &#39;other members&#39;: see the <a href="/notices">Notices</a> page'
    )


@pytest.mark.parametrize(
    "text", ["`meshnode role DEVICE authority --recovery FILE`", "run `meshnode adopt` again with `--no-version-check`"]
)
def test_a_command_stays_if_no_page_can_replace_it(text):
    assert "<code>meshnode " in format_message(text)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("choose `--whole` (`whole=True`), or `--key`", "choose “Sync the whole file”, or <code>--key</code>"),
        (
            "pass `--own-numbers` (`own_numbers=True`)",
            "pass <code>--own-numbers</code> (<code>own_numbers=True</code>)",
        ),
        ("raise `max_links`", 'raise “<a href="/settings/all#setting-max_links">Connection limit</a>”'),
        ("table 'max_links' is in /sync_folder", "table &#39;max_links&#39; is in /sync_folder"),
        (
            "Run `meshnode adopt FILE --schema <b> --whole`",
            'Use the <a href="/databases">Databases</a> page with “Schema name: &lt;b&gt;”, “Sync the whole file”',
        ),
    ],
)
def test_code_is_replaced_by_the_control_that_does_the_same(text, shown):
    assert format_message(text) == shown


def test_a_question_leads_to_its_form():
    problem = as_problem(questions.about_missing_rows("a: b", 2, 3))
    assert (problem.code, problem.text) == ("question-missing", "table 'a: b' was rebuilt without 2 of its 3 rows")
    assert 'href="/databases"' in format_remedy(problem.remedy)
    assert "3 rows: run `meshnode adopt` again with `--missing delete`" in str(problem)


def test_an_error_gets_a_button_instead_of_its_command():
    html = format_message(questions.about_missing_rows("<b>", 2, 3), 400)
    assert html.startswith("table &#39;&lt;b&gt;&#39; was rebuilt without 2 of its 3 rows. <a ")
    assert html.endswith('href="/databases">Open Databases</a>')
    assert 'href="/members"' in format_remedy(Remedy("invite approve 1234"))
