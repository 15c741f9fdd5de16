"""Wagtail's migrations, which insert pages, groups and permissions, rename a table, and add a full-text index."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
from support.histories.django_project import LATEST, DjangoProject
from support.histories.rollout import assert_ends_like_a_plain_file

APPS = ("admin", "documents", "images", "search", "users", "contrib.redirects")
HOME_PATH = "00010001"


class Wagtail(DjangoProject):
    releases = (
        {"contenttypes": "0002", "auth": "0009", "wagtailcore": "0032", "wagtaildocs": "0007", "wagtailsearch": "0003"},
        {"auth": "0012", "wagtailcore": "0066", "wagtaildocs": "0012", "wagtailimages": "0023"},
        LATEST,
    )
    per_device = (*DjangoProject.per_device, "wagtailsearch_indexentry_fts*")
    generated = (
        "wagtailcore_page.translation_key",
        "wagtailcore_pagelogentry.timestamp",
        "wagtailsearch_indexentry.title_norm",  # follows from the titles that have arrived
    )
    maybe_copied = ("wagtailcore_revision",)
    profile = Path(__file__).with_name("wagtail.toml")

    def edit_models(self, model, release, user, number):
        now = datetime(2020, 1, number, tzinfo=UTC)
        author = model("auth.User").objects.create(username=f"{user}{number}", date_joined=now)
        editors = model("auth.Group").objects.get(name="Editors")
        author.groups.add(editors)

        pages = model("wagtailcore.Page").objects
        pages.filter(owner__username__startswith=user).update(seo_title=f"Edit {number}")
        home, title = pages.get(path=HOME_PATH), f"Page {number}"
        # Each page gets its place in the tree from the edit's number, because two devices would pick the same one.
        place = {"path": f"{HOME_PATH}{number:04}", "depth": 3, "slug": f"page-{number}"}
        added = {"locale": home.locale, "draft_title": title} if release else {}
        page = pages.create(title=title, owner=author, content_type=home.content_type, **place, **added)

        grants = model("wagtailcore.GroupPagePermission").objects
        if self.releases[release] is LATEST:
            types = {"content_type": page.content_type, "base_content_type": page.content_type}
            model("wagtailcore.Revision").objects.create(object_id=page.id, created_at=now, content={}, **types)
            grants.create(group=editors, page=page, permission_type="publish")
        else:
            content = json.dumps({"title": title, "content_type": page.content_type_id})
            page.revisions.create(user=author, created_at=now, content_json=content)
            grants.create(group=editors, page=page, permission_type="lock")  # wagtailcore 0045 adds "unlock"

        if user == "desk":  # starter rows
            pages.filter(path=HOME_PATH).update(search_description=f"Edit {number}")
            model("wagtailcore.Site").objects.update(hostname=f"site{number}.example.org")
            model("wagtailcore.GroupCollectionPermission").objects.filter(
                group=editors, permission__codename="add_document"
            ).delete()


# One profile serves all releases here, and the first two call that table `wagtailcore_pagerevision`.
@pytest.mark.filterwarnings("ignore:The profile does not fit .* no table 'wagtailcore_revision'")
def test_history_ends_like_a_plain_file(tmp_path):
    required = ["wagtail", "taggit", "django.contrib.auth", "django.contrib.contenttypes"]
    project = Wagtail(INSTALLED_APPS=[*(f"wagtail.{name}" for name in APPS), *required], STATIC_URL="/static/")
    assert_ends_like_a_plain_file(project, tmp_path)
