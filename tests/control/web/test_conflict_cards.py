"""A conflict of each kind, decided in the dashboard of one of two devices."""

from playwright.sync_api import expect
from support.cookbook import CLASHES, ROWS, SCHEMA, column, execute
from support.dashboard import Served, look, violations, visiting
from support.nodes import PATIENCE_S
from support.separate import invite, separate, titles, write

from meshnode.control.web import live

INGREDIENTS = "SELECT name FROM ingredients"

# For the name on each card: the button, a query, and what both applications then see.
DECISIONS = {
    "Soup": ("Use desk's version", "SELECT servings FROM recipes WHERE id = 2", [6]),
    "Pancakes": ("Keep lap's version", "SELECT substr(method, -10) FROM recipes WHERE id = 5", ["olive oil."]),
    "Pizza": ("Use desk's version", "SELECT json_extract(oven, '$.degrees') FROM recipes WHERE id = 6", [250]),
    "Bread": ("Keep this recipe", INGREDIENTS, ["flour", "salt", "yeast"]),
    "Salad": ("Delete it", "SELECT title FROM recipes WHERE id = 3", []),
    "Drinks": ("Keep this folder", "SELECT name FROM folders WHERE parent_id = 3", ["Juices", "Teas"]),
    "quick": ("Keep both", "SELECT name FROM tags", ["quick", "quick (2)"]),
    "Rice": ("Keep both", "SELECT name FROM products", ["Honey", "Rice"]),
    "Desserts": ("Keep lap's move", "SELECT name FROM folders WHERE parent_id < 3", ["Desserts"]),
    "Stew": ("Save", "SELECT servings FROM recipes WHERE id = 50", [5]),
}


class Visit:
    """The user, who sits at lap."""

    def __init__(self, page, desk, lap, folder):
        self.page, self.desk, self.lap = page, desk, lap
        self.files = folder / "desk-cookbook.db", folder / "cookbook.db"

    def card(self, name):
        card = self.page.locator(".case").filter(has=self.page.locator("h3", has_text=name))
        expect(card).to_have_count(1)
        return card

    def sync(self):
        for each in (self.lap, self.desk, self.lap):
            each.do(each.node.wait_synced(timeout_s=PATIENCE_S))

    def assert_both_see(self, sql, expected):
        assert [column(each, sql) for each in self.files] == [expected, expected], sql


def test_each_kind_of_conflict_is_decided(browser, tmp_path, monkeypatch):
    monkeypatch.setattr(live, "MIN_INTERVAL_S", 0.05)
    with (
        Served(separate(tmp_path / "desk")) as desk,
        Served(separate(tmp_path / "lap")) as lap,
        visiting(browser, lap) as (page, _),
    ):
        visit = Visit(page, desk, lap, tmp_path)
        execute(visit.files[0], SCHEMA, ROWS)
        desk.do(desk.node.adopt_file(visit.files[0], whole=False))
        lap.do(lap.node.join(desk.do(invite(desk.node))))
        visit.sync()
        execute(visit.files[1], SCHEMA)
        lap.do(lap.node.adopt_file(visit.files[1], whole=False, existing="replace"))
        visit.sync()
        work_apart(visit)
        decide(visit)
        choose_between_origins(visit)


def work_apart(visit):
    desk, lap = visit.desk, visit.lap
    on_desk, on_lap = zip(*CLASHES.values(), strict=True)
    lap.do(lap.node.set_online(False))
    for statement in on_desk:
        execute(visit.files[0], statement)
        desk.do(desk.node.wait(timeout_s=0))  # each is a transaction of its own, and so gets its own card
    desk.do(desk.node.put("recipes", {"id": 50}, {"title": "Stew", "servings": 0}))  # SQL would fail the CHECK
    execute(visit.files[1], *on_lap)
    lap.do(lap.node.set_online(True))
    visit.sync()


def decide(visit):
    page = visit.page
    page.goto(visit.lap.origin + "/conflicts")
    expect(page.locator(".case")).to_have_count(len(DECISIONS))
    expect(page.locator(".unavailable")).to_have_count(0)
    look(page, "cards")
    assert violations(page) == []
    cards = {name: visit.card(name) for name in DECISIONS}
    expect(cards["Pancakes"].locator("mark")).to_have_text(["30", "butter", "10", "olive oil"])
    expect(cards["Pizza"].locator("mark")).to_have_text(["250", "false", "220", "true"])
    cards["Stew"].get_by_text("Correct the servings").click()
    cards["Stew"].get_by_label("New value").fill("5")
    look(page, "cards-editing")
    for name, (button, _, _) in DECISIONS.items():
        cards[name].get_by_role("button", name=button).click()
        expect(cards[name]).to_have_count(0)
    visit.sync()
    for _, sql, expected in DECISIONS.values():
        visit.assert_both_see(sql, expected)
    assert visit.desk.do(visit.desk.node.conflicts()) == []


def choose_between_origins(visit):
    for each, stars in ((visit.desk, 5), (visit.lap, 3)):
        each.do(each.node.add_table("ratings", {"title": "TEXT", "meshnode_origin": "TEXT"}, {"stars": "INTEGER"}))
        key = {"title": "Pizza", "meshnode_origin": each.do(each.node.status()).site}
        each.do(each.node.put("ratings", key, {"stars": stars}))
    visit.sync()
    visit.page.reload()
    visit.card("Rating").get_by_role("button", name="Prefer desk's on this device").click()
    expect(visit.page.get_by_text("No unresolved conflicts", exact=True)).to_be_visible()
    versions = visit.lap.do(visit.lap.node.versions("ratings", {"title": "Pizza"}))
    assert [each.columns["stars"] for each in versions if each.preferred] == [5]


def test_a_choice_is_refused_if_another_value_has_arrived_since_the_card_was_shown(browser, tmp_path):
    with (
        Served(separate(tmp_path / "nas")) as nas,
        Served(separate(tmp_path / "desk")) as desk,
        Served(separate(tmp_path / "lap")) as lap,
        visiting(browser, lap) as (page, _),
    ):
        for served, title in ((nas, "Tea"), (desk, "Milk"), (lap, "Jam")):
            served.do(write(served.node, a=title))

        def join(served):
            served.do(served.node.join(lap.do(invite(lap.node))))
            for each in (served, lap):
                each.do(each.node.wait_synced(timeout_s=PATIENCE_S))

        join(desk)
        page.goto(lap.origin + "/conflicts")
        choose, held = page.get_by_role("button", name="Use desk's version"), []
        page.route("**/conflicts/resolve", lambda route: held.append(route), times=1)
        with page.expect_request("**/conflicts/resolve"):
            choose.click()
        join(nas)
        expect(choose).to_be_visible()  # lets Playwright call the route's handler
        held.pop().continue_()
        expect(page.get_by_text("Another edit has arrived")).to_be_visible()
        assert (lap.do(titles(lap.node)), len(lap.do(lap.node.conflicts()))) == ({"a": "Jam"}, 2)
