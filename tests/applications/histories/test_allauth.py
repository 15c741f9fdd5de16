"""The migrations of Django's own apps and of django-allauth."""

from datetime import UTC, datetime

from support.histories.django_project import LATEST, DjangoProject
from support.histories.rollout import assert_ends_like_a_plain_file

CONTRIB = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions", "sites")]


class Allauth(DjangoProject):
    releases = (
        {"contenttypes": "0002", "auth": "0006", "admin": "0001", "account": "0001", "socialaccount": "0001"},
        {"auth": "0009", "admin": "0003", "sessions": "0001", "account": "0004", "socialaccount": "0004"},
        {"auth": "0012", "sites": "0002", "account": "0007", "socialaccount": "0006"},
        LATEST,
    )
    local = ("django_session",)
    per_device = (*DjangoProject.per_device, *local)
    generated = ("socialaccount_socialaccount.last_login", "socialaccount_socialaccount.date_joined")

    def edit_models(self, model, release, user, number):
        users, addresses = model("auth.User").objects, model("account.EmailAddress").objects
        email = f"{user.title()}{number}@Example.org"  # account 0006 makes it lowercase
        joined = datetime(2020, 1, number, tzinfo=UTC)
        member = users.create(username=f"{user}{number}", email=email, date_joined=joined)
        addresses.create(user=member, email=email, primary=True, verified=True)
        # account 0008 leaves each user one primary address, and 0009 enforces that.
        addresses.create(user=member, email=f"Other.{email}", primary=self.releases[release] is not LATEST)
        model("socialaccount.SocialAccount").objects.create(user=member, provider="sso", uid=number, extra_data="{}")

        group, _ = model("auth.Group").objects.get_or_create(name=user)
        group.permissions.set(
            model("auth.Permission").objects.filter(codename__endswith=("_user", "_site")[number % 2])
        )
        member.groups.add(group)

        own = users.filter(username__startswith=user).order_by("date_joined")
        own.update(first_name=f"Edit {number}")
        if own.count() > 2:
            own[1].delete()
        if user == "desk":  # a starter row
            model("sites.Site").objects.update(domain=f"site{number}.example.org", name=f"Site {number}")


def test_history_ends_like_a_plain_file(tmp_path):
    project = Allauth(
        INSTALLED_APPS=[*CONTRIB, "allauth", "allauth.account", "allauth.socialaccount"],
        MIDDLEWARE=["allauth.account.middleware.AccountMiddleware"],
        SITE_ID=1,
    )
    assert_ends_like_a_plain_file(project, tmp_path)
