"""Which schemas count as one application's."""

import pytest

from meshnode.model.fingerprint import MAX_COLUMNS, Fingerprint, Match, compare

DJANGO = (
    "auth_user(id password last_login is_superuser username email is_staff is_active date_joined) "
    "auth_group(id name) auth_permission(id content_type_id codename name) django_content_type(id app_label model) "
    "django_session(session_key session_data expire_date) django_migrations(id app name applied)"
)
RAILS = (
    "schema_migrations(version) ar_internal_metadata(key value) active_storage_blobs(id key filename byte_size) "
    "users(id email encrypted_password reset_password_token reset_password_sent_at remember_created_at)"
)
TASKS = "lists(id name color) tasks(id list_id title done due)"


def of(text, steps="", application_id=0):
    tables = (each.strip().split("(") for each in text.split(")") if each.strip())
    columns = {name: names.split() for name, names in tables}
    return Fingerprint.of(columns, [each.encode() for each in steps], application_id)


CASES = {
    "empty": (of(""), of(TASKS), Match.SAME),
    "equal": (of(TASKS), of(TASKS), Match.SAME),
    "only ids": (of("t(id)"), of("t(id)"), Match.SAME),
    "grown": (of("tasks(id title)"), of(TASKS), Match.SAME),
    "case of columns": (of("t(id Title)"), of("t(ID title)"), Match.SAME),
    "renamed column": (of(TASKS), of(TASKS.replace("title", "text")), Match.SAME),
    "replaced table": (of(f"{TASKS} log(id line)"), of(f"{TASKS} tags(id name)"), Match.SAME),
    "later migrations": (of(f"{TASKS} log(id line)", "ab"), of(f"{TASKS} tags(id name)", "abc"), Match.SAME),
    "latest migration only": (of(f"{TASKS} log(id line)", "a"), of(f"{TASKS} tags(id name)", "b"), Match.SAME),
    "branches with the same tables": (of(TASKS, "ab"), of(TASKS, "ac"), Match.SAME),
    "a project before its first model": (of(DJANGO), of(f"{DJANGO} polls_poll(id text)"), Match.SAME),
    "one id": (of("t(id a)", "", 7), of("t(id b) u(id c)", "", 7), Match.SAME),
    "id added later": (of(TASKS), of(TASKS, "", 7), Match.SAME),
    "two ids": (of(TASKS, "", 7), of(TASKS, "", 8), Match.DIFFERENT),
    "two files with one id": (of("t(a)", "", 7), of("u(a)", "", 7), Match.DIFFERENT),
    "no table in common": (of(TASKS), of("feeds(id url)"), Match.DIFFERENT),
    "one table name": (of("items(id name done)"), of("accounts(id name) items(id name cents)"), Match.DIFFERENT),
    "settings": (of(f"{TASKS} settings(key value)"), of("feeds(id url title) settings(key value)"), Match.DIFFERENT),
    "django": (of(f"{DJANGO} polls_poll(id text)"), of(f"{DJANGO} blog_post(id text)"), Match.DIFFERENT),
    "rails": (of(f"{RAILS} posts(id body)", "ab"), of(f"{RAILS} bills(id cents)", "cd"), Match.DIFFERENT),
    "rails without ledgers": (of(f"{RAILS} posts(id body)"), of(f"{RAILS} bills(id cents)"), Match.UNCERTAIN),
    "forked": (of(f"{TASKS} log(id line)", "ab"), of(f"{TASKS} tags(id name)", "ac"), Match.UNCERTAIN),
    "other columns": (of("items(id name done)"), of("items(id name cents)"), Match.UNCERTAIN),
    "timestamps": (of("t(id created_at updated_at a)"), of("t(id created_at updated_at b)"), Match.UNCERTAIN),
    "fits by chance": (of("users(id email)"), of(f"{TASKS} {RAILS}"), Match.UNCERTAIN),
}


@pytest.mark.parametrize(("one", "other", "expected"), CASES.values(), ids=CASES)
def test_the_match_is_the_same_from_both_sides(one, other, expected):
    assert (compare(one, other), compare(other, one)) == (expected, expected)


def test_a_very_wide_schema_is_compared_by_its_tables():
    wide = of(f"{TASKS} wide({' '.join(f'c{number}' for number in range(MAX_COLUMNS))})")
    assert not any(wide.tables.values())
    assert compare(wide, of(TASKS)) is Match.SAME
    assert compare(wide, of("tasks(id) feeds(id) entries(id)")) is Match.DIFFERENT
