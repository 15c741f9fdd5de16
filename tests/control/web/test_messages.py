"""How the node's messages read in the dashboard."""

import pytest

from meshnode.control.web.display.messages import format_message, without_answers
from meshnode.control.web.rendering import named_home
from meshnode.features.adoption import questions


def test_backquotes_make_code_and_never_markup():
    assert (
        format_message("run `meshnode up <x>` & `y`") == "run <code>meshnode up &lt;x&gt;</code> &amp; <code>y</code>"
    )
    assert format_message("one ` <b>") == "one ` &lt;b&gt;"
    assert (
        format_message("<i> `meshnode doctor <b>` <u>") == '&lt;i&gt; the <a href="/doctor">Doctor</a> page &lt;u&gt;'
    )


def test_commands_include_a_non_default_home():
    assert format_message("`meshnode up` & `id`", home="/srv/a b") == (
        "<code>meshnode --home &#39;/srv/a b&#39; up</code> &amp; <code>id</code>"
    )
    assert format_message("`meshnode check` here, `meshnode join` there", home="/x") == (
        "<code>meshnode --home /x check</code> here, <code>meshnode join</code> there"
    )
    assert (named_home("/x", "/x"), named_home("/x", "/y")) == ("", "/x")


@pytest.mark.parametrize(
    ("text", "html"),
    [
        ("see `meshnode conflicts`.", 'see the <a href="/conflicts">Conflicts</a> page.'),
        ("add one with `meshnode invite`", 'add one on the <a href="/members">Devices</a> page'),
        ("Run `meshnode role DEVICE authority`", 'Use the <a href="/members">Devices</a> page'),
        ("run `meshnode doctor` on lap", "use the Doctor page on lap"),
        (
            "run `meshnode config set enabled true`",
            'set <code>enabled</code> to <code>true</code> on the <a href="/settings/all">All settings</a> page',
        ),
        (
            "run `meshnode adopt` again with `--local log`",
            'add it on the <a href="/databases">Databases</a> page, and under Options keep local <code>log</code>',
        ),
        ("no connected member has table members", "no connected device has table members"),
    ],
)
def test_a_page_replaces_a_command(text, html):
    assert format_message(text, 400) == html


@pytest.mark.parametrize(
    "text", ["`meshnode role DEVICE authority --recovery FILE`", "run `meshnode adopt` again with `--no-version-check`"]
)
def test_a_command_stays_if_no_page_can_replace_it(text):
    assert "<code>meshnode " in format_message(text)


def test_a_question_leads_to_its_form():
    problem = str(questions.about_missing_rows("a: b", 2, 3))
    assert without_answers(problem) == "table 'a: b' was rebuilt without 2 of its 3 rows"
    assert format_message(problem, 400).endswith('3 rows: answer on the <a href="/databases">Databases</a> page')
